"""Renders the report of `rivven audit report` as tables, CSV and HTML. The names in it are untrusted text."""

from __future__ import annotations

import getpass
import json
import os
import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

import click

from rivven.text import audit_csv_line, visible
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import show_one, show_rows
from rivven_client.admin.calls import Item
from rivven_client.audit.access_verdicts import CANNOT_TELL, NEEDED, UNUSED, USED
from rivven_client.audit.report import NEEDS, SECTIONS, ReportDraft, ReportOrigin
from rivven_client.failures import ClientFailed
from rivven_shared.file_owners import why_failed

_ACCESS = "kind", "namespace", "holder", "name", "state", "last_used", "unused_since", "note"
_TABLES = {
    "trails": ("trail", "verdict", "lines", "since", "until", "head", "note"),
    "gaps": ("trail", "since", "until", "hides", "reason"),
    "left_out": ("name", "reason"),
    "topics": (
        *("namespace", "topic", "principal", "wrote", "read", "unmasked", "maybe_unmasked", "refused"),
        *("since", "until", "note"),
    ),
    **dict.fromkeys(SECTIONS, _ACCESS),
}

_POLICY = "default-src 'none'; style-src 'unsafe-inline'"

# Only unused rows have a header cell, their state. Its frame and bold text survive a print without colours.
_STYLE = """
body { font: 14px sans-serif; margin: 2em }
p { max-width: 60em }
table { border-collapse: collapse; margin-bottom: 1em }
th, td { border: 1px solid #bbb; padding: .2em .5em; text-align: left; vertical-align: top }
td { white-space: pre-wrap; max-width: 24em; overflow-wrap: break-word; unicode-bidi: isolate }
thead th { background: #eee }
h1 + table td { border: 0; max-width: 60em; padding-left: 0 }
h1 + table td:first-child { font-weight: bold; padding-right: 2em }
tbody th { border: 2px solid #000; white-space: nowrap }
tbody tr:has(th) { background: #fff3c4 }
@page { size: landscape; @bottom-right { content: counter(page) " / " counter(pages); font: 7pt sans-serif } }
@media print {
  body { font-size: 7pt; margin: 0 }
  tr { break-inside: avoid }
  h2, h2 + p { break-after: avoid }
}"""

_STATES = {
    UNUSED: "safe to revoke",
    CANNOT_TELL: "no use is recorded, but that proves nothing",
    NEEDED: "no use in the period, but it keeps somebody out, a setting needs it, or it was used later",
    USED: "used in the period",
}
"""What the states of grants, tokens and users mean, in the order in which they need attention."""

_HEADINGS = {"wrote": "Write requests", "read": "Read requests"}

_ABOUT_TOPICS = (
    "The numbers count requests, not records: a consumer's fetch counts even if it returned nothing."
    " Since and until may be up to a minute later than the first and the last request."
)


def report_of_files(
    trails: Mapping[str, Iterable[bytes]], verified: Mapping[str, Item], since: str, until: str
) -> Item:
    """Builds the access report from audit log files.

    `trails` has each trail's lines, and `verified` has what `rivven audit verify` found for it.
    """
    draft = ReportDraft(since, until)
    for name, lines in trails.items():
        chain, facts = draft.chain(name), verified[name]
        for line in lines:
            chain.feed(line)
        chain.ends("the files end here")
        unchecked = "" if facts["key"] else "there is no public key; see --key"
        draft.verdicts.append(chain.verdict(facts["findings"], unchecked))
    left_out = dict.fromkeys(SECTIONS, "only a running broker knows them: name no files")
    left_out["other nodes"] = "files do not show whether further trails exist"
    host = socket.gethostname()
    origin = ReportOrigin(
        cluster_id=", ".join(sorted({_cluster_id_beside(name) for name in trails} - {""})) or None,
        source=f"audit files on {host}",
        author=f"{_local_user()} on {host} (a local account, not checked by a broker)",
    )
    try:
        return draft.finish({}, left_out, origin)
    except ClientFailed as failure:  # No line of a damaged file may be readable.
        if damage := [each["note"] for each in draft.verdicts if each["verdict"] == "broken"]:
            raise CommandFailed(
                f"the audit log's hash chain is broken: {damage[0]}", "", Exit.STORAGE
            ) from None
        raise CommandFailed(failure.reason, "", Exit.REFUSED) from None


def _cluster_id_beside(trail: str) -> str:
    """Returns the cluster id of the data directory that holds this audit log, or "" if there is none.

    The audit lines themselves do not name their cluster.
    """
    identity = Path(trail).absolute().parent.parent / "identity.json"
    try:
        return str(json.loads(identity.read_bytes())["cluster_id"])
    except OSError, ValueError, KeyError, TypeError:
        return ""


def _local_user() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:  # A container's user may have no name.
        return f"uid {os.getuid()}"


def write_new_file(path: Path, lines: Iterator[str]) -> None:
    """Writes a report to a new file that only its owner may read. Raises CommandFailed if the file exists."""
    try:
        path.touch(0o600, exist_ok=False)
        with path.open("w", encoding="utf-8", newline="") as file:
            file.writelines(f"{line}\r\n" for line in lines)
    except OSError as error:
        raise CommandFailed(f"{path}: {why_failed(error)}", "", Exit.STORAGE) from None


def _describe_cluster(report: Item) -> str:
    if report["cluster_id"]:
        return str(report["cluster_id"])
    if report["source"].startswith(("https://", "http://")):  # It is a tenant's report.
        return f"at {report['source']}"
    return "unknown: the files do not lie in a data directory"


def _summary(report: Item) -> dict[str, str]:
    return {
        "cluster": _describe_cluster(report),
        **({"tenant": report["tenant"]} if report["tenant"] else {}),
        "period": f"{report['since']} to {report['until']}",
        "author": report["author"],
        "made": f"{report['made_at']} from {report['source']}",
        "chain": report["verdict"],
        "coverage": "the whole period" if report["covered"] else "incomplete: see the gaps",
    }


def _text(value: Any) -> str:
    return "" if value is None else ", ".join(value) if isinstance(value, list) else str(value)


def _tables(report: Item) -> Iterator[tuple[str, Sequence[Item]]]:
    """Yields the name and the rows of each section of the access report.

    A section that could not be compiled is skipped, so that it does not seem empty.
    """
    for name in _TABLES:
        if report[name] or (report[name] is not None and name != "left_out"):
            yield name, report[name]


def _columns(name: str, rows: Sequence[Item]) -> list[str]:
    """Returns the columns of a report section that have a value in some row. `unmasked` always stays."""
    return [each for each in _TABLES[name] if each == "unmasked" or any(_text(row[each]) for row in rows)]


def _title(name: str) -> str:
    return name.replace("_", " ").capitalize()


def show_report(report: Item) -> None:
    show_one("table", _summary(report))
    for name, rows in _tables(report):
        shown, title = rows, _title(name)
        if name in SECTIONS:
            shown = [row for row in rows if row["state"] != USED]
            title += f" that show no use ({len(shown)} of {len(rows)})"
        elif name == "topics" and rows:
            title += " (requests, also empty fetches; times may be up to a minute late)"
        click.echo(f"\n{title}{'' if shown else ': none'}")
        if shown:
            cells = [{key: _text(value) or None for key, value in row.items()} for row in shown]
            show_rows("table", cells, [each for each in _columns(name, shown) if each != "head"])
    click.echo("\n" + "\n".join(report["notes"]))


def csv_lines(report: Item) -> Iterator[str]:
    """Yields the whole access report as one CSV table, whose column `section` names each row's section."""
    columns = list(dict.fromkeys(column for each in _TABLES.values() for column in each))
    yield audit_csv_line(["section", *columns])
    summary = _summary(report)
    whole = report | {"name": report["tenant"], "note": f"coverage: {summary['coverage']}"}
    origin = [{"name": name, "note": summary[name]} for name in ("cluster", "author", "made")]
    notes = [{"note": note} for note in report["notes"]]
    for name, rows in (("report", [whole]), *_tables(report), ("origin", origin), ("notes", notes)):
        for row in rows:
            cells = (visible(_text(row.get(column))) for column in columns)
            yield audit_csv_line([name, *cells])


def html_lines(report: Item) -> Iterator[str]:
    """Yields the access report as one HTML page, to be read, printed and filed.

    Names appear only between tags and escaped, never in an attribute. The page may load and run nothing.
    """
    summary = _summary(report)
    title = f"Who uses what: {summary.get('tenant') or summary['cluster']}, {summary['period']}"
    yield '<!doctype html><html lang="en"><head><meta charset="utf-8">'
    yield f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">'
    yield f"{_element('title', title)}<style>"
    yield from _STYLE.splitlines()
    yield "</style></head><body><h1>Who uses what</h1><table>"
    yield from (_html_row("td", [_title(name), value]) for name, value in summary.items())
    yield "</table>"
    yield from _html_unused(report)
    for name, rows in _tables(report):
        yield _element("h2", _title(name))
        if name == "topics" and rows:
            yield _element("p", _ABOUT_TOPICS)
        if name in SECTIONS:
            rows = sorted(rows, key=lambda row: list(_STATES).index(row["state"]))
        yield from _html_table(name, rows)
    yield "<h2>How to read this</h2>"
    yield from (_element("p", note) for note in report["notes"])
    yield "</body></html>"


def _html_unused(report: Item) -> Iterator[str]:
    """Yields the page's first section: how many rows have each state, and the unused rows of all sections."""
    judged = {name: report[name] for name in SECTIONS if report[name] is not None}
    unused = [row for rows in judged.values() for row in rows if row["state"] == UNUSED]
    lacking = [each for each in report["left_out"] if each["name"] in (*SECTIONS, NEEDS)]
    # Without its evidence, a count of 0 would read like a clean result.
    yield _element("h2", "Unused: not judged" if lacking and not unused else f"Unused: {len(unused)}")
    yield from (_element("p", f"The report lacks the {each['name']}: {each['reason']}.") for each in lacking)
    if not judged:
        return
    counts = [Counter(row["state"] for row in rows) for rows in judged.values()]
    yield f"<table><thead>{_html_row('th', ['State', *map(_title, judged), 'Meaning'])}</thead>"
    for state, meaning in _STATES.items():
        yield _html_row("td", [state, *(count[state] for count in counts), meaning])
    yield "</table>"
    if unused:
        yield from _html_table("grants", unused)  # All judged sections have the same columns.


def _html_table(name: str, rows: Sequence[Item]) -> Iterator[str]:
    if not rows:
        yield "<p>None.</p>"
        return
    columns = _columns(name, rows)
    yield f"<table><thead>{_html_row('th', [_HEADINGS.get(each, _title(each)) for each in columns])}</thead>"
    for row in rows:
        marked = "state" if row.get("state") == UNUSED else None
        cells = (_element("th" if each == marked else "td", row[each]) for each in columns)
        yield f"<tr>{''.join(cells)}</tr>"
    yield "</table>"


def _html_row(tag: str, values: Iterable[Any]) -> str:
    return f"<tr>{''.join(_element(tag, value) for value in values)}</tr>"


def _element(tag: str, value: Any) -> str:
    return f"<{tag}>{escape(visible(_text(value)))}</{tag}>"
