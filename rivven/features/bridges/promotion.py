"""Decides the next step of a promotion from the source's end offsets and the mirrors' progress. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, Literal, NamedTuple

from rivven.types import PartitionByName
from rivven_shared.listing import first_few

QUIET_SECONDS: Final = 3.0
"""How long the source's end offsets must stay unchanged before a promotion closes the mirrors."""

_NAMED: Final = 10
_WAYS_OUT: Final = (
    "fix that and resume, let a stopped partition go on with `resume --accept-gaps TOPIC`, leave it out of"
    " the patterns and delete its mirror, or take only what is here with --force"
)


class PromotionStep(NamedTuple):
    action: Literal["refuse", "wait", "close"]
    reason: str = ""


def promotion_step(
    first: Mapping[PartitionByName, int],
    latest: Mapping[PartitionByName, int],
    quiet_s: float,
    copied: Mapping[PartitionByName, int],
    obstacles: Mapping[str, str],
) -> PromotionStep:
    """Decides whether a promotion is refused, waits or closes the mirrors.

    `first` and `latest` are the source's end offsets, taken `quiet_s` apart. `copied` has the mirrors' high
    watermarks, and `obstacles` the reasons why some cannot catch up.
    """
    if obstacles:
        listed = abbreviate_list((f"{name} ({reason})" for name, reason in obstacles.items()), 3)
        return PromotionStep("refuse", f"not all is copied: {listed}; {_WAYS_OUT}")
    if moved := [each for each in first.keys() | latest.keys() if first.get(each) != latest.get(each)]:
        return PromotionStep(
            "refuse", f"the source's end still moves in {_format_partitions(moved)}: stop its producers"
        )
    if ahead := [each for each, end in latest.items() if copied.get(each, -1) > end]:
        return PromotionStep(
            "refuse", f"the source has fewer records than were copied in {_format_partitions(ahead)}"
        )
    if behind := [each for each, end in latest.items() if copied.get(each, -1) < end]:
        return PromotionStep("wait", f"waiting for {_format_partitions(behind)} to catch up")
    if quiet_s < QUIET_SECONDS:
        return PromotionStep("wait", "waiting to see that the source's end stands still")
    return PromotionStep("close")


def closing_step(partitions: Iterable[PartitionByName], closed: Collection[PartitionByName]) -> PromotionStep:
    """Returns the next step of a promotion: "wait" until every partition leader has closed its mirror, and
    then "close". Only then may producers write to the topics.
    """
    if left := [each for each in partitions if each not in closed]:
        return PromotionStep(
            "wait", f"waiting for the leaders of {_format_partitions(left)} to end their copies"
        )
    return PromotionStep("close")


def group_by_problem(problems: Mapping[str, str]) -> set[str]:
    """Returns one line for each distinct problem, which lists the partitions that have it."""
    names: dict[str, list[str]] = {}
    for name, text in sorted(problems.items()):
        names.setdefault(text, []).append(name)
    return {f"{abbreviate_list(each)}: {text}" for text, each in names.items()}


def abbreviate_list(names: Iterable[str], most: int = _NAMED) -> str:
    return first_few(sorted(names), most)


def _format_partitions(partitions: Iterable[PartitionByName]) -> str:
    return abbreviate_list(f"{topic}-{index}" for topic, index in partitions)
