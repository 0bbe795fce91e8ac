"""Shows what the search of `rivven erase` has found.

The output may end up in a ticket, so it has no identifier: one that was not found is named by its line.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.erase.data_subjects import NamedPeople
from rivven_cli.output import advice_text, show_rows, warn
from rivven_cli.times import time_text

if TYPE_CHECKING:
    from rivven_client.erasure.near_misses import NearMiss
    from rivven_client.erasure.plan import ErasureFindings

NEAR_MISSES_SHOWN = 10
RANGES_SHOWN = 30
_HOW_TO_READ = "to read one: rivven consume TOPIC --partition N --offset N --count 1 --keys --headers"


def show_plan(
    plan: ErasureFindings, named: NamedPeople, output: str, *, show_matches: bool
) -> dict[str, Any]:
    """Prints the records that an erasure would remove as tables, with its warnings.

    Returns the same plan for JSON output.
    """
    facts = _plan_fields(plan, named)
    if show_matches:
        facts["matches"] = [each._asdict() | {"found_by": list(each.found_by)} for each in plan.matches()]
    if output == "table":
        show_rows(output, facts["topics"], ("topic", "searched", "to_erase", "undecodable", "compacted"))
        if len(facts["options"]) > len(plan.topics):  # Otherwise it would repeat the first table.
            click.echo()
            show_rows(output, facts["options"], ("topic", "option", "records", "alone"))
        if facts.get("matches"):
            click.echo()
            rows = [each | {"time": time_text(each["timestamp"])} for each in facts["matches"]]
            show_rows(output, rows, ("topic", "partition", "offset", "time", "found_by"))
            click.echo(advice_text(_HOW_TO_READ))
        for line in (*_remarks(plan, facts), *_near_miss_lines(plan, in_full=show_matches)):
            click.echo(advice_text(line))
    elif plan.near_miss_records:
        warn(f"{plan.near_miss_records:,} records contain an identifier, and are not listed; see near_misses")
    for warning in plan.warnings:
        warn(warning)
    return facts


def _plan_fields(plan: ErasureFindings, named: NamedPeople) -> dict[str, Any]:
    topics = [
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
    near_misses = [
        {
            "topic": each.topic,
            "place": each.place,
            "records": each.records,
            "option": each.option,
            "doubtful": each.is_doubtful,
            "by_chance": each.by_chance,
            "first": [position._asdict() for position in each.positions],
        }
        for each in plan.near_misses
    ]
    missed_lines = {
        name: [number for number, identifier in lines.items() if identifier.strip() in plan.not_found]
        for name, lines in named.lists.items()
    }
    return {
        "topics": topics,
        "records": plan.records,
        "options": [each._asdict() for each in plan.options],
        "identifiers": len(plan.people.identifiers),
        "identifiers_found": plan.identifiers_found,
        "not_found": [{"list": name, "lines": lines} for name, lines in missed_lines.items() if lines],
        "options_not_found": [
            option for option, each in named.typed.items() if each.strip() in plan.not_found
        ],
        "near_miss_records": plan.near_miss_records,
        "chance_records": plan.chance_records,
        "near_misses": near_misses,
        "copies": plan.copies,
        "warnings": plan.warnings,
        "orders": [],
    }


def _remarks(plan: ErasureFindings, facts: dict[str, Any]) -> Iterator[str]:
    if facts["identifiers"] > 1:
        yield f"{plan.identifiers_found:,} of {facts['identifiers']:,} identifiers were found"
        for option in facts["options_not_found"]:
            yield f"nothing was found for {option}"
    for each in facts["not_found"]:
        yield f"nothing was found for these lines of {each['list']}: {_format_ranges(each['lines'])}"
    for topic in facts["topics"]:
        for each in topic["reasons"]:
            first = f"{topic['topic']}-{each['partition']}@{each['offset']}"
            yield f"undecodable: {each['records']:,}, first {first}: {each['reason']}"
    for copy in plan.copies:
        yield f"not covered: {copy}"
    if any(each.compacted and each.records for each in plan.topics):
        yield "tombstones follow after the wait; they hold the key until they are compacted away"


def _format_ranges(numbers: Sequence[int]) -> str:
    """Writes ascending numbers as "1, 4-9"."""
    ranges = []
    for _, pairs in groupby(enumerate(numbers), key=lambda pair: pair[1] - pair[0]):
        run = [number for _, number in pairs]
        ranges.append(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]))
    if len(ranges) > RANGES_SHOWN:
        ranges[RANGES_SHOWN:] = [f"... (-o json lists all {len(numbers):,})"]
    return ", ".join(ranges)


def _near_miss_lines(plan: ErasureFindings, *, in_full: bool) -> Iterator[str]:
    likely = [each for each in plan.near_misses if not each.by_chance]
    if plan.near_miss_records:
        yield (
            f"near misses: {plan.near_miss_records:,} records contain an identifier, and are not listed; "
            "read them before you take them, as they may be other people's"
        )
        shown = likely if in_full else likely[:NEAR_MISSES_SHOWN]
        yield from (_near_miss_line(each, in_full) for each in shown)
        if len(shown) < len(likely):
            yield f"  --show-matches lists {len(likely) - len(shown):,} more places"
    if plan.chance_records:
        yield (
            f"probably by chance, {plan.chance_records:,} unlisted records have a short identifier in an "
            "unrelated place" + ("" if in_full else "; --show-matches says where")
        )
        if in_full:
            yield from (_near_miss_line(each, in_full) for each in plan.near_misses if each.by_chance)


def _near_miss_line(near_miss: NearMiss, in_full: bool) -> str:
    positions = near_miss.positions if in_full else near_miss.positions[:1]
    first = ", ".join(f"{near_miss.topic}-{each.partition}@{each.offset}" for each in positions)
    advice = "to take them"
    if near_miss.is_doubtful:
        advice = "only similar; to take one, give its whole value as an identifier"
    return f"  {near_miss.records:,} in {near_miss.place}, first {first}; {advice}: {near_miss.option}"
