"""The checks that keep tenants apart, and brokers that lack one of them.

Such a broker changes one line of one module while it imports it, so the product needs no switch.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from pathlib import Path

import rivven

SOURCE = Path(rivven.__file__).parent

_PROGRAM = """#!{python}
from importlib.machinery import SourceFileLoader

shipped = SourceFileLoader.get_code


def get_code(loader, name):
    if loader.path != {path!r}:
        return shipped(loader, name)
    return compile(loader.get_source(name).replace({check!r}, {instead!r}), loader.path, "exec")


SourceFileLoader.get_code = get_code
from rivven_cli.entry import main

raise SystemExit(main())
"""


@dataclass(frozen=True)
class Guard:
    """`check` is in `module` exactly once."""

    module: str
    check: str
    instead: str

    @property
    def path(self):
        return SOURCE / self.module

    def switched_off(self, directory):
        """A program that is `rivven` without this check."""
        program = directory / "unguarded"
        program.write_text(
            _PROGRAM.format(
                python=sys.executable, path=str(self.path), check=self.check, instead=self.instead
            )
        )
        program.chmod(0o700)
        return program


_ROUTING, _WALL = "http/admin/realm_routing.py", "features/tenants/isolation.py"

GUARDS = {
    "the wall of a namespace": (Guard(_WALL, " or not name.startswith(self._prefix)", ""), "tenants"),
    "the wall of the root": (Guard(_WALL, 'elif name[:1] == "@"', "elif False"), "root beside tenant"),
    "the wall around internal topics": (Guard(_WALL, "if internal and ", "if False and "), "readonly"),
    "the wall around imports": (Guard(_WALL, " if operation in _ON_IMPORTS else None", ""), "tenants"),
    "owning listed transactions": (
        Guard("http/admin/messaging/transactions.py", " if call.owns(each.transactional_id)", ""),
        "root beside tenant",
    ),
    "owning a denied topic id": (
        Guard("api/name_authorization.py", "if self.owns(topic.name) or is_imported:", "if True:"),
        "tenants",
    ),
    "owning a fetch session": (Guard("api/fetch_sessions.py", "session.owner != owner", "False"), "tenants"),
    "owning a connection": (
        Guard("http/admin/access/client_sessions.py", "call.chosen in (realm, tenant_of(realm))", "True"),
        "tenants",
    ),
    "the check of producer ids": (Guard("transactions/service.py", "if not shared and ", "if "), "tenants"),
    "the operator's reach": (Guard("api/realm_security.py", " or reach is _OPERATOR", ""), "tenants"),
    "the tenant's reach": (
        Guard("api/realm_security.py", "tenant if reach is _TENANT else self", "self"),
        "namespaces",
    ),
    "the operator's routes": (Guard(_ROUTING, "if not row.in_realms:", "if False:"), "tenants"),
    "the routes of another tenant": (
        Guard(_ROUTING, "tenant_of(named) != tenant_of(own)", "False"),
        "tenants",
    ),
    "the root outside of tenants": (
        Guard(_ROUTING, "if row.operator is None:", "if False:"),
        "root beside tenant",
    ),
}
"""Each guard, and the pair that shows that it is missing."""

_SERVED_GROUPS = "features/bridges/serving/share_groups.py"

BRIDGE_GUARDS = {
    "owning a listed share group": Guard(_SERVED_GROUPS, "if not context.names.owns(name):", "if False:"),
    "owning a share group's topic": Guard(_SERVED_GROUPS, " and context.names.owns(topic.name)", ""),
    "owning a copied share group": Guard(
        "features/bridges/node_calls.py", "Translation(bridge.prefix).owns(stored)", "True"
    ),
}
"""The guards that only a bridge meets. `test_isolation_of_bridges.py` shows that each is missing."""

EVERY_GUARD = {name: guard for name, (guard, _) in GUARDS.items()} | BRIDGE_GUARDS

NO_GUARDS = {
    "def owns(": "It defines the check.",
    "def coverable(": "It defines the check.",
    "return self._translation.owns(stored)": "It passes the question on.",
    " and request.coverable(name)": "It keeps a shortcut from imports. The wall is asked either way.",
    "return self.owns(name) and ": "It keeps imports out of a listing. The wall is asked about the rest.",
    "return not name or self.owns(name)": "It passes the question on.",
    "return self.context.names.coverable(name)": "It passes the question on.",
    "self.translation is None or self.translation.owns(stored)": "It passes the question on.",
    "return self.owns(stored) or stored in self.aliases": "It says whether a name can be translated.",
    "if stored and not self.owns(stored)": "The codec refuses to write what a missing guard has let through.",
    "if not self._translation.owns(name)": "It is part of the wall of the root.",
    "translation is not None and not translation.owns(stored)": "It picks a cache entry for an import.",
    "filter(context.names.owns, ": "It keeps imports out of the used bytes. The listing has its own guard.",
    "(topic, call.prefix), call.owns(topic)": "It tells a scan that it reads an import.",
    "if call.owns(topic):": "It tells the route about masks that the topic is an import.",
    "if call.owns(stored := call.stored_topic(": "It gives an import no `key_form`, which is opaque anyway.",
    "is_own := call.owns(": "It tells a cache that it is an import. Its fetch is masked either way.",
    "not context.names.owns(stored)": "It tells a bridge that it reads an import, which it may not copy.",
    "if names.owns(stored.name):": "It picks the masks that a read compares. Its fetch is masked either way.",
    "not names.owns(name)": "It tells a topic handle that it reads an import.",
    "if context.names.owns(stored):": "It tells a queue that an import is masked, as its fetch is anyway.",
    "if self._context.names.owns(stored):": "It picks the topics whose masks and regions withhold schemas.",
    "names.owns(stored) and not (topic.internal": "It keeps imports out of what a bridge may miss.",
    ".owns(stored) and self._stores_tokens(": "It keeps imports out. The wall is asked about the rest.",
    "filter(names.owns, groups)": "It keeps tenants' groups out of what a bridge of the root may miss.",
    "context.call.owns(group) and ": "It keeps tenants out of the gauge. The wall is asked about a reader.",
    "call.owns(wait.group_id)": "It keeps tenants out of the gauge. The wall is asked about a reader.",
    "cover.of(topic) if call.owns(stored)": "It spares an importer a false warning about its alias.",
}
"""Lines that ask about an owner, but that no isolation depends on alone."""


def unlisted():
    """The lines of the source that ask about an owner and are in neither table."""
    for path in SOURCE.rglob("*.py"):
        checks = [guard.check for guard in EVERY_GUARD.values() if guard.path == path] + list(NO_GUARDS)
        for line in re.findall(r"(?m)^.*(?:\.|def )(?:owns|coverable)\b.*", path.read_text()):
            if not any(check in line for check in checks):
                yield f"{path.relative_to(SOURCE)}: {line.strip()}"
