"""The manual page of every limit, collected from the descriptions in the source. Pure text;
`tools/write_docs.py` writes it.

A description is the last paragraph of the docstring of a constant or field, or a comment above an entry in a
table of settings. CONTRIBUTING.md has examples. The parts in brackets are optional:

    Limit (AREA): WHAT[, in UNIT]. Refusal: TEXT. [Setting: KEY.]
    Pool (AREA): WHAT[, in UNIT]. Refusal: TEXT. [Setting: KEY.] Share: TEXT. [Kept in: MODULE, MODULE.]
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from itertools import chain, pairwise
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from rivven.audit.events import TEXT_CHARS_MAX
from rivven.audit.syslog_sink import MESSAGE_BYTES_MAX
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.topic_settings import TOPIC_SETTINGS
from rivven.telemetry.redaction import TEXT_CHARACTERS_MAX

ROOT: Final = Path(__file__).resolve().parents[2]

AREAS: Final = {
    "Pool": (
        "Coordinators",
        "Connections and requests",
        "Partitions",
        "Workers",
        "Remote storage",
        "Schema registry",
        "Admin API and console",
        "Metadata",
        "Peers",
        "Metrics of clients",
    ),
    "Limit": (
        "Topics and records",
        "Requests and connections",
        "Streams groups",
        "Share groups",
        "Consumer groups",
        "Metrics of clients",
        "Transactions",
        "Tenants",
        "Users, ACLs and quotas",
        "Tokens",
        "Avro",
        "Protobuf",
        "JSON Schema and patterns",
        "Schema registry",
        "Settings of bridges",
        "Source connectors",
        "Deployments of transforms",
        "Data rules",
        "Admin API",
        "Console",
        "Keys of encrypted storage",
        "Authentication",
        "Between nodes",
        "Configuration",
        "Files read while running",
    ),
}
"""The areas of each table, in the page's order."""

NINE_TENTHS: Final = "nine tenths"
WITHOUT_SHARE: Final = (
    "none: only administrators add to it",
    "none: it has no authentication",
    "none: only writers of that partition add to it, and the log stores no principal",
)
"""The only reasons why a pool may have no share."""

_START: Final = re.compile(r'(?:^ *(?:# )?|""")((?:Limit|Pool) \()', re.MULTILINE)
_ABOVE_A_SETTING: Final = re.compile(r'((?:^ *# .*\n)+) *\w+\(\s*(?:name=)?"([\w.]+)"', re.MULTILINE)
_SENTENCE: Final = r"(?:(?!\. ).)+?"
_DESCRIPTION: Final = re.compile(
    rf"(?P<kind>Limit|Pool) \((?P<area>[^)]+)\): (?P<what>{_SENTENCE})"
    rf"(?:, in (?P<unit>bytes|KiB|characters|schemas|seconds|s|ms))?\. Refusal: (?P<refusal>{_SENTENCE})\."
    rf"(?: Setting: (?P<setting>\S+)\.)?(?: Share: (?P<share>{_SENTENCE})\.)?"
    rf"(?: Kept in: (?P<kept_in>{_SENTENCE})\.)?"
)


class Limit(NamedTuple):
    """A row of the page."""

    source: str
    """``module:CONSTANT``, ``module:Class.field`` for a default, or the name of a broker or topic setting."""
    kind: str
    """`Limit` for a bound on one thing, and `Pool` for something that all principals draw from."""
    area: str
    what: str
    unit: str
    refusal: str
    setting: str
    """The key of the configuration file, where there is one besides the broker setting."""
    share: str
    """What one principal gets of a pool."""
    kept_in: str
    """The modules below `rivven` that keep principals to their share, separated by spaces."""


def sources(package: str) -> Iterator[tuple[str, str]]:
    """The name and text of each module of a package. Names leave `rivven.` out."""
    for path in sorted((ROOT / package).rglob("*.py")):
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
        yield name.removeprefix("rivven."), path.read_text(encoding="utf-8")


def described_in(module: str, text: str) -> list[Limit]:
    """Returns the limits that a module describes. A description that cannot be read is an error."""
    if "Limit (" not in text and "Pool (" not in text:  # Parsing every module takes long.
        return []
    notes = [(f"{module}:{name}", note) for name, note in _docstrings(ast.parse(text).body)]
    notes += [(name, note.replace("# ", "")) for note, name in _ABOVE_A_SETTING.findall(text)]
    limits = [
        _read(source, note[start.start(1) :]) for source, note in notes if (start := _START.search(note))
    ]
    if len(limits) != len(_START.findall(text)):
        raise ValueError(f"{module} has a description that belongs to no constant, field or setting")
    return limits


def _docstrings(body: list[ast.stmt], prefix: str = "") -> Iterator[tuple[str, str]]:
    for node, following in pairwise([*body, None]):
        if isinstance(node, ast.ClassDef):
            yield from _docstrings(node.body, f"{node.name}.")
        match node, following:
            case (
                ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)),
                ast.Expr(ast.Constant(str(note))),
            ):
                yield prefix + name, note


def _read(source: str, description: str) -> Limit:
    match = _DESCRIPTION.fullmatch(" ".join(description.split()))
    if not match or (match["kind"] == "Pool") != bool(match["share"]):
        raise ValueError(f"the description of {source} has not the form that tools/pages/limits.py gives")
    limit = Limit(source, **match.groupdict(""))
    if limit.area not in AREAS[limit.kind]:
        raise ValueError(f"the area of {source} is not one of {AREAS[limit.kind]}")
    return limit._replace(kept_in=limit.kept_in.replace(",", ""))


def _by_area(kind: str) -> dict[str, list[Limit]]:
    return {area: [row for row in _ROWS if (row.kind, row.area) == (kind, area)] for area in AREAS[kind]}


_MODULES: Final = chain(sources("rivven"), sources("rivven_keys"), sources("rivven_shared"))
_ROWS: Final = [limit for module, text in _MODULES for limit in described_in(module, text)]
LIMITS: Final = _by_area("Limit")
POOLS: Final = _by_area("Pool")


def value_of(limit: Limit) -> Any:
    """The limit as the code has it, which is a number."""
    module, colon, path = limit.source.partition(":")
    if not colon:
        return {**BROKER_SETTINGS, **TOPIC_SETTINGS}[limit.source].default
    name, _, field = path.partition(".")
    found = getattr(import_module(module if module.startswith("rivven_") else f"rivven.{module}"), name)
    return attrgetter(field)(found()) if field else found


def limits_page() -> str:
    """docs/reference/limits.md."""
    rows = [
        f"| {area} | {_cells(limit)} | {limit.refusal} |"
        for area, limits in LIMITS.items()
        for limit in limits
    ]
    pools = [
        f"| {area} | {_cells(pool)} | {pool.share} | {pool.refusal} |"
        for area, pools in POOLS.items()
        for pool in pools
    ]
    return "\n".join(
        [
            "# Limits",
            "",
            "This page is made from the code by `python tools/write_docs.py`; a test checks that it is up "
            "to date.",
            "",
            "Everything that a user can make grow has a limit, and the column *refusal* says what happens "
            "beyond it. Where a broker setting",
            "is named, the number is its default. A refusal is Kafka's error code on the Kafka protocol, "
            "or an HTTP status on the",
            "Admin API (with the reason in `detail`). The schema registry answers with a five-digit code, "
            "and a broker that cannot start with an exit code.",
            "",
            "## Pools that users share",
            "",
            "A pool is a resource that all users share. A principal may hold at most nine times the amount "
            "that stays free. So one principal gets nine tenths of a pool,",
            "the next one nine tenths of the rest, and small users still find room. All clients "
            "that do not authenticate are one principal.",
            "",
            "| area | pool | bound | setting | share of a principal | refusal |",
            "|---|---|---|---|---|---|",
            *pools,
            "",
            "## Other limits",
            "",
            "| area | what | at most | setting | refusal |",
            "|---|---|---|---|---|",
            *rows,
            "",
            "Overlong texts in audit events and logs are truncated or split instead of refused:",
            "",
            f"- A text in an audit event has at most {TEXT_CHARS_MAX:,} characters, a text in the log "
            f"{TEXT_CHARACTERS_MAX:,}.",
            f"- Syslog servers need not take messages of more than {MESSAGE_BYTES_MAX:,} bytes (RFC 5425). "
            "A longer audit line is split into JSON objects",
            "  with the line's short fields, `part` (its number), `parts` (their count) and `text`. "
            "Concatenate the `text` values to get the line.",
            "",
            "## Many users",
            "",
            "While topics have a grace period, deleting one records which users and tokens may read it. "
            "That takes about 0.6 seconds for each topic beside 9,000 users,",
            "and 2 seconds with as many tokens and Cedar policies in use. The time grows in proportion to "
            "the users and tokens, and other clients are served meanwhile.",
            "Commands wait for 15 seconds by default, so raise `--timeout` to delete many topics at once.",
            "",
            "librdkafka cannot list more than 10,000 users. Beyond that, `rivven user list` and "
            "`Admin.users()` ask the Admin API, so they need its address.",
            "",
        ]
    )


def _cells(limit: Limit) -> str:
    setting = "" if ":" in limit.source else f"`{limit.source}`"
    key = f"`{limit.setting}`" if limit.setting else ""
    keys = ", ".join(name for name in (setting, key) if name)
    return f"{limit.what} | {_shown(value_of(limit), limit.unit)} | {keys}"


def _shown(number: int, unit: str) -> str:
    if unit == "seconds":
        return f"{number:,g} seconds"
    if unit == "ms":
        return f"{number // 60_000:,} minutes" if number % 86_400_000 else f"{number // 86_400_000:,} days"
    if unit == "bytes" and number % 1024 == 0:
        size, name = next(
            ((1 << shift), name) for shift, name in ((20, "MiB"), (10, "KiB")) if number % (1 << shift) == 0
        )
        return f"{number // size:,} {name}"
    return f"{number:,} {unit}".rstrip()
