"""Says which groups and sources `rivven cluster restore` moves back, from the summary of the restore."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

LINES_SHOWN: Final = 20

_Move = Mapping[str, Any]


def describe_moved_positions(summary: Mapping[str, Any], *, dry_run: bool) -> Iterator[str]:
    """Yields a line for each source, and for each group and topic. Only the plain moves are cut short."""
    verb = "would be" if dry_run else "is"
    for move in summary["moved_sources"]:
        source = f"source {_name_of(move, 'source')}"
        if move["to_start"]:
            yield f"{source} {verb} left without a position, and stops until its replication slot is dropped"
        else:
            yield f"{source} {verb} moved back, and stops if its replication slot has moved on"
    by_topic: dict[tuple[str, str], list[_Move]] = {}
    for move in summary["moved_groups"]:
        by_topic.setdefault((_name_of(move, "group"), move["topic"]), []).append(move)
    for (group, topic), moves in by_topic.items():
        if deleted := sum(move["deleted_offsets"] for move in moves):
            yield f"group {group} cannot repeat {_count(deleted)} of {topic}, whose records are deleted"
    lines = [
        f"group {group} {verb} moved back {_describe_distance(moves, topic)}"
        for (group, topic), moves in by_topic.items()
        if any(move["to_offset"] != move["from_offset"] or not move["deleted_offsets"] for move in moves)
    ]
    yield from lines[:LINES_SHOWN]
    if len(lines) > LINES_SHOWN:
        yield f"{len(lines) - LINES_SHOWN} more moves of groups are not shown; `-o json` lists all"


def _name_of(move: _Move, kind: str) -> str:
    return f"{move[kind]} of {move['namespace']}" if move["namespace"] else str(move[kind])


def _count(offsets: int) -> str:
    return "1 offset" if offsets == 1 else f"{offsets} offsets"


def _describe_distance(moves: Sequence[_Move], topic: str) -> str:
    if all(move["from_offset"] is None for move in moves):
        return f"to where it stood in {topic} before its position was deleted"
    offsets = sum(
        move["from_offset"] - move["to_offset"] for move in moves if move["from_offset"] is not None
    )
    # A share group's first unfinished record may stay, while later ones are unfinished again.
    text = f"by {_count(offsets)} in {topic}" if offsets > 0 else f"in {topic}"
    if starts := [str(move["partition"]) for move in moves if move["to_start"]]:
        noun = "partition" if len(starts) == 1 else "partitions"
        text += f", to the start of {noun} {', '.join(starts)}, for which no earlier position is known"
    return text
