"""Renders the report of `rivven audit report` as tables, CSV and HTML. The names in it are untrusted text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

import click

from rivven.text import audit_csv_line, visible
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import show_one, show_rows
from rivven_client.audit_access import USED
from rivven_client.audit_report import SECTIONS, ReportDraft
from rivven_client.calls import Item
from rivven_client.failures import ClientFailed
from rivven_shared.owners import why_failed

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
_STYLE = (
    "body{font:14px sans-serif;margin:2em}table{border-collapse:collapse}th{background:#eee}"
    "th,td{border:1px solid #bbb;padding:.2em .5em;text-align:left;vertical-align:top}"
    "td{white-space:pre-wrap;max-width:20em;overflow-wrap:break-word;unicode-bidi:isolate}"
    "@page{size:landscape}@media print{body{font-size:7pt;margin:0}"
    "tr{break-inside:avoid}h2{break-after:avoid}}"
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
    try:
        return draft.finish({}, left_out | {"other nodes": "files do not show whether further trails exist"})
    except ClientFailed as failure:  # No line of a damaged file may be readable.
        if damage := [each["note"] for each in draft.verdicts if each["verdict"] == "broken"]:
            raise CommandFailed(
                f"the audit log's hash chain is broken: {damage[0]}", "", Exit.STORAGE
            ) from None
        raise CommandFailed(failure.reason, "", Exit.REFUSED) from None


def write_new(path: Path, lines: Iterator[str]) -> None:
    """Writes a report to a new file that only its owner may read. Raises CommandFailed if the file exists."""
    try:
        path.touch(0o600, exist_ok=False)
        with path.open("w", encoding="utf-8", newline="") as file:
            file.writelines(f"{line}\r\n" for line in lines)
    except OSError as error:
        raise CommandFailed(f"{path}: {why_failed(error)}", "", Exit.STORAGE) from None


def _summary(report: Item) -> dict[str, str]:
    return {
        **({"tenant": report["tenant"]} if report["tenant"] else {}),
        "period": f"{report['since']} to {report['until']}",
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
        click.echo(f"\n{title}{'' if shown else ': none'}")
        if shown:
            cells = [{key: _text(value) or None for key, value in row.items()} for row in shown]
            show_rows("table", cells, [each for each in _columns(name, shown) if each != "head"])
    click.echo("\n" + "\n".join(report["notes"]))


def csv_lines(report: Item) -> Iterator[str]:
    """Yields the whole access report as one CSV table, whose column `section` names each row's section."""
    columns = list(dict.fromkeys(column for each in _TABLES.values() for column in each))
    yield audit_csv_line(["section", *columns])
    whole = report | {"name": report["tenant"], "note": f"coverage: {_summary(report)['coverage']}"}
    notes = [{"note": note} for note in report["notes"]]
    for name, rows in (("report", [whole]), *_tables(report), ("notes", notes)):
        for row in rows:
            cells = (visible(_text(row.get(column))) for column in columns)
            yield audit_csv_line([name, *cells])


def html_lines(report: Item) -> Iterator[str]:
    def row_of(tag: str, cells: Sequence[Any]) -> str:
        return f"<tr>{''.join(f'<{tag}>{escape(visible(_text(each)))}</{tag}>' for each in cells)}</tr>"

    yield '<!doctype html><html lang="en"><head><meta charset="utf-8">'
    yield f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">'
    yield f"<title>Who uses what</title><style>{_STYLE}</style></head><body><h1>Who uses what</h1><table>"
    yield from (row_of("td", each) for each in _summary(report).items())
    yield "</table>"
    for name, rows in _tables(report):
        yield f"<h2>{_title(name)}</h2>"
        if not rows:
            yield "<p>None.</p>"
            continue
        columns = _columns(name, rows)
        yield f"<table><thead>{row_of('th', [_title(each) for each in columns])}</thead>"
        yield from (row_of("td", [row[each] for each in columns]) for row in rows)
        yield "</table>"
    yield "<h2>How to read this</h2>"
    yield from (f"<p>{escape(note)}</p>" for note in report["notes"])
    yield "</body></html>"
