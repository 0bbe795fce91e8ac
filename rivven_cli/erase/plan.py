"""Shows what the search of `rivven erase` has found."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from rivven.text import visible
from rivven_cli.output import (
    show_rows,
    warn,
)

if TYPE_CHECKING:
    from rivven_client.erasure.plan import ErasureFindings


def show_plan(plan: ErasureFindings, output: str) -> dict[str, Any]:
    """Prints the records that an erasure would remove as a table, with its warnings.

    Returns the same plan for JSON output.
    """
    rows: list[dict[str, Any]] = [
        {
            "topic": each.topic,
            "searched": each.searched,
            "to_erase": each.records,
            "undecodable": each.undecodable_records,
            "compacted": each.compacted,
            "reasons": [
                {"reason": reason, "records": count, "partition": partition, "offset": offset}
                for reason, (count, partition, offset) in each.undecodable.items()
            ],
        }
        for each in plan.topics
    ]
    sought = len(plan.people.identifiers)
    if output == "table":
        show_rows(output, rows, ("topic", "searched", "to_erase", "undecodable", "compacted"))
        lines = [f"{plan.identifiers_found:,} of {sought:,} identifiers were found"] if sought > 1 else []
        for row in rows:
            for each in row["reasons"]:
                first = f"{row['topic']}-{each['partition']}@{each['offset']}"
                lines.append(f"undecodable: {each['records']:,}, first {first}: {each['reason']}")
        lines += [f"not covered: {copy}" for copy in plan.copies]
        if any(each.compacted and each.records for each in plan.topics):
            lines.append("tombstones follow after the wait; they hold the key until they are compacted away")
        for line in lines:
            click.echo(visible(line))
    for warning in plan.warnings:
        warn(warning)
    counts = {"records": plan.records, "identifiers": sought, "identifiers_found": plan.identifiers_found}
    return {"topics": rows, **counts, "copies": plan.copies, "warnings": plan.warnings, "orders": []}
