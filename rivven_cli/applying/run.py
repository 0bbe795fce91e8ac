"""Shows and executes an apply plan. Each resource that a named set creates gets an ownership label."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Any

import click

from rivven.cluster.metadata.ownership.labels import MARKS_PER_STEP_MAX
from rivven.text import json_text, visible
from rivven_cli.applying.bridges import BridgeHandler
from rivven_cli.applying.files import LocatedEntry
from rivven_cli.applying.handlers import HANDLERS, SECTIONS
from rivven_cli.applying.limits import warn_of_missing_topics
from rivven_cli.applying.plan import ApplyPlan
from rivven_cli.applying.resources import ApplySite, Members, PlannedChange, ResourceKey
from rivven_cli.exits import CommandFailed, Exit, from_client_failure
from rivven_cli.output import advice_text, show_one, show_rows, warn
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.admin.http import AdminApi
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, Refused

_NOT_IN_FILES = {
    rest.list_exports: "the export of {topic} to {to}; see `rivven topic export`",
    rest.list_imports: "the import of {source} as {alias}; see `rivven topic import`",
    rest.list_transforms: "the transform {name}; see `rivven transform create`",
    rest.list_consents: "the consent to the bridge {name}; see `rivven bridge allow`",
}
_SIGNS = {"create": ("+", "green"), "change": ("~", "yellow"), "delete": ("-", "red")}


def export_resources(session: CliSession) -> dict[str, list[Members]]:
    site, found = ApplySite(session), {}
    for section, handler in SECTIONS.items():
        # A root reader may be unable to list tenants, and a namespace administrator to list users.
        above = section in ("tenants", "namespaces") or (section == "users" and "/" in site.realm)
        try:
            if above and not (site.tenant and section == "tenants"):  # Asking leaves no denial.
                site.require(site.tenant, "DESCRIBE" if site.tenant else "ALTER")
            found[section] = handler(site).exported()
        except ClientFailed as failure:
            if failure.code == FailureCode.NO_SUCH_ROUTE:  # An older broker lacks this resource kind.
                continue
            if failure.kind is not FailureKind.DENIED or not above:
                raise
            warn(f"you may not list the {section}, so they are left out")
    if found.get("bridges"):  # Omit mirror topics: a topic created before its bridge never becomes a mirror.
        mirrors = BridgeHandler(site).mirrors()
        found["topics"] = [each for each in found["topics"] if each["name"] not in mirrors]
        if mirrors and found.get("schemas"):
            del found["schemas"]
            warn("the file leaves out schemas, because they would take the ids that a bridge has to copy")
    for line in _unexportable_resources(site):
        warn(f"the file leaves out {line}")
    return {section: entries for section, entries in found.items() if entries} or {"topics": []}


def _unexportable_resources(site: ApplySite) -> Iterator[str]:
    """Yields a description of each resource that an export cannot hold, if the caller may list it."""
    lists: list[tuple[Callable[[AdminApi], Iterator[Any]], str, str]] = [
        (partial(call, realm=site.namespace), text, "") for call, text in _NOT_IN_FILES.items()
    ]
    lists.append((rest.list_revocations, "revocations of certificates and JWTs", "DESCRIBE"))
    if site.tenant:
        lists.append(
            (lambda api: rest.list_issuers(api, site.tenant), "the identity provider {issuer}", "ALTER")
        )
    for listing, text, needed in lists:
        with suppress(ClientFailed):  # An older node lacks the route.
            if needed:
                site.require(site.tenant, needed)
            yield from dict.fromkeys(text.format_map(each) for each in listing(site.api))
    if site.tenant:
        with suppress(ClientFailed):
            site.require(site.tenant, "DESCRIBE")
            others = (each["name"] for each in rest.list_namespaces(site.api))
            yield from (f"what is inside the namespace {name}" for name in others if name != site.namespace)


def show_sets(session: CliSession, name: str | None, output: str) -> None:
    """Prints the named apply sets of the caller's tenant or namespace, or the resources that one set owns."""
    site = ApplySite(session)
    labels = rest.list_marks(site.api, realm=site.realm)
    made = [
        (each["set"], ResourceKey(*each["name"].split(":", 2))) for each in labels if each["state"] == "made"
    ]
    if name is None:
        counts = sorted(Counter(own for own, _ in made).items())
        show_rows(output, [{"name": own, "resources": count} for own, count in counts], ("name", "resources"))
        return
    if not (keys := [key for own, key in made if own == name]):
        raise CommandFailed(
            f"there is no set {name} of applied resources",
            "`rivven apply --list-sets` lists them",
            Exit.NOT_FOUND,
        )
    shown = {handler.kind: handler(site).shown for handler in HANDLERS}
    rows = [{"kind": key.kind, "name": shown.get(key.kind, str)(key)} for key in keys]
    show_rows(output, rows, ("kind", "name"))


def apply_entries(
    session: CliSession,
    entries: Sequence[LocatedEntry],
    name: str | None,
    allowed: Collection[str],
    output: str,
    *,
    prune: bool,
    dry_run: bool,
) -> None:
    """Plans the changes that the entries need, shows them, and makes them unless this is a dry run."""
    plan = ApplyPlan(ApplySite(session), entries, name, prune=prune)
    runner, counts = ApplyRunner(plan), Counter(change.action for change in plan.changes)
    unchanged = len(plan.wanted) - counts["create"] - counts["change"]
    if output == "table":
        _show(plan)
    warn_of_missing_topics(plan.site, plan.wanted)
    try:
        # Check every guarded deletion before the first change, so that a refusal changes nothing.
        if missing := [each for each in plan.changes if each.needs and each.needs not in allowed]:
            flags = " ".join(f"--allow-delete {kind}" for kind in sorted({each.needs for each in missing}))
            more = f" and {len(missing) - 1} more" if missing[1:] else ""
            reason = f"to {missing[0].action} {plan.shown(missing[0].key)}{more}, add {flags}"
            raise CommandFailed(reason, "nothing was changed", Exit.REFUSED)
        if not dry_run:
            runner.run()
        for kind in dict.fromkeys(key.kind for key in plan.wanted):
            changes = [change for change in plan.changes if change.key.kind == kind]
            if dry_run or not changes:
                plan.handlers[kind].review(changes)
    finally:
        # A script gets its result even after a failure, with the changes that were made marked as done.
        if output != "table":
            rows = [_row(plan, change) | {"done": at < runner.done} for at, change in enumerate(plan.changes)]
            facts: dict[str, Any] = {"set": name, "dry_run": dry_run, "changes": rows, "unchanged": unchanged}
            facts["not_owned"] = [*map(plan.shown, plan.unowned)]
            show_one(
                output,
                session.with_unconfirmed_nodes(output, facts | {"not_pruned": [*map(plan.shown, plan.kept)]}),
            )
    if output == "table":
        told = [f"{counts[word]} to {word}" if dry_run else f"{counts[word]} {word}d" for word in _SIGNS]
        click.echo(", ".join([*(told if plan.changes else ["no changes"]), f"{unchanged} unchanged"]))
    if plan.kept:
        warn(f"{len(plan.kept)} of the set are in no file, such as {plan.shown(plan.kept[0])}; see --prune")
    for key in plan.unowned:
        warn(
            f"{plan.shown(key)} has left the files, but stays: --prune deletes only what the set has created"
        )


class ApplyRunner:
    """Executes the plan of `rivven apply`.

    With a named apply set, each step is first recorded on the broker, which fails if a concurrent apply was
    faster.
    """

    def __init__(self, plan: ApplyPlan) -> None:
        self.done = 0
        self._plan, self._revision = plan, plan.revision
        # A killed apply leaves labels in the state "claimed". If the resource exists, that apply created it.
        self._unsaid: dict[ResourceKey, str] = {
            key: "made" if key in plan.existing and key in plan.wanted else "dropped"
            for key, state in plan.marks.items()
            if state == "claimed"
        }

    def run(self) -> None:
        plan = self._plan
        for changes in self._change_batches():
            try:
                self._apply_changes(changes)
            except ClientFailed as failure:
                with suppress(ClientFailed):
                    self._finish()
                failed = from_client_failure(failure)
                hint = (
                    f"{self.done} of {len(plan.changes)} changes were made; the same command makes the rest"
                )
                raise CommandFailed(
                    f"{plan.shown(changes[0].key)}: {failed.reason}", hint, failed.code
                ) from None
            self.done += len(changes)
        self._finish()
        self._store_notes()

    def _store_notes(self) -> None:
        notes = list(self._plan.notes.items())
        try:
            for start in range(0, len(notes), MARKS_PER_STEP_MAX):
                self._update_ownership_labels(dict(notes[start : start + MARKS_PER_STEP_MAX]), [])
        except ClientFailed as failure:
            if failure.kind is not FailureKind.BUSY:  # The apply that has taken over stores its own.
                warn(f"the set cannot note the users and rights that it has not created: {failure.reason}")

    def _change_batches(self) -> Iterator[list[PlannedChange]]:
        for (kind, _), group in groupby(self._plan.changes, lambda change: (change.key.kind, change.action)):
            alike, size = list(group), self._plan.handlers[kind].together
            yield from (alike[start : start + size] for start in range(0, len(alike), size))

    def _apply_changes(self, changes: list[PlannedChange]) -> None:
        plan, site = self._plan, self._plan.site
        # A resource that the operator creates inside a tenant belongs to the tenant, so it gets no label.
        new = [
            each.key for each in changes if each.before is None and not _is_inside_a_tenant(each.key, site)
        ]
        new = [key for key in new if plan.handlers[key.kind].labelled]
        self._update_ownership_labels(
            dict.fromkeys(new, "claimed"), [each.key for each in changes if each.wanted is None]
        )
        try:
            plan.handlers[changes[0].key.kind].make(changes)
        except (Refused, NotAllowed):
            if len(changes) == 1:  # Keep older claims: another apply may just have created the resource.
                self._unsaid = {key: "dropped" for key in new if key not in plan.marks}
            raise
        self._unsaid = dict.fromkeys(new, "made")

    def _finish(self) -> None:
        try:
            if self._unsaid:
                self._update_ownership_labels({}, [])
        except ClientFailed as failure:
            if failure.kind is not FailureKind.BUSY:  # The apply that has taken over settles the claims.
                raise

    def _update_ownership_labels(self, claims: Mapping[ResourceKey, str], held: list[ResourceKey]) -> None:
        site, name = self._plan.site, self._plan.name
        if name is not None:
            marks = dict([*self._unsaid.items()][:MARKS_PER_STEP_MAX]) | dict(claims)
            body = {"marks": {str(key): state for key, state in marks.items()}, "held": [*map(str, held)]}
            answer = rest.change_marks(
                site.api, body={"set": name, "after": self._revision, **body}, realm=site.realm
            )
            self._revision = answer["revision"]
        self._unsaid = {}


def _is_inside_a_tenant(key: ResourceKey, site: ApplySite) -> bool:
    return bool(key.realm) and not site.tenant and key.kind not in ("tenant", "namespace")


def _differences(before: Members, after: Members, prefix: str = "") -> Iterator[tuple[str, Any, Any]]:
    for name in after | before:
        old, new = before.get(name), after.get(name)
        if isinstance(old or new, dict) and isinstance(new or old, dict):
            yield from _differences(old or {}, new or {}, f"{prefix}{name}.")
        elif old != new:
            yield prefix + name, old, new


def _row(plan: ApplyPlan, change: PlannedChange) -> dict[str, Any]:
    key, differences = change.key, _differences(change.before or {}, change.after) if change.wanted else ()
    return {
        "action": change.action,
        "kind": key.kind,
        "name": plan.handlers[key.kind].shown(key),
        "fields": {name: {"before": old, "after": new} for name, old, new in differences},
        "allow_delete": change.needs or None,
        "note": change.note or None,
    }


def _show(plan: ApplyPlan) -> None:
    def text(value: Any) -> str:
        return "(unset)" if value is None else value if isinstance(value, str) and value else json_text(value)

    for change in plan.changes:
        (sign, colour), note = _SIGNS[change.action], f" ({change.note})" if change.note else ""
        click.secho(advice_text(f"{sign} {plan.shown(change.key)}{note}"), fg=colour)
        for name, values in _row(plan, change)["fields"].items():
            old = "" if values["before"] is None else f"{text(values['before'])} -> "
            click.echo(visible(f"    {name}: {old}{text(values['after'])}"))
