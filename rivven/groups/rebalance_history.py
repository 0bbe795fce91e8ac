"""Remembers when the groups of one coordinator shard have rebalanced, to explain their lag. Pure.

It follows the durable events, and is not stored itself: a new coordinator begins without a history. An entry
has a fixed size and ends with its group, so the pools that bound the groups bound the history too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from rivven.groups.events import ConsumerStored, GroupRemoved, Key
from rivven.groups.group import GroupStored

if TYPE_CHECKING:
    from rivven.groups.groups import GroupMachine

REBALANCES_KEPT: Final = 20

MERGED_MS: Final = 1_000
"""Rebalances within this time count as one, as when all threads of a process leave."""


class _History(NamedTuple):
    generation: int
    members: int
    has_grown: bool
    times: tuple[int, ...]


class RebalanceHistory:
    """The recent rebalances of each group, on the monotonic clock, except those by which a group grows."""

    def __init__(self) -> None:
        self._groups: dict[str, _History] = {}

    def follow(self, events: Sequence[object], machine: GroupMachine, steady_ms: int) -> None:
        """Notes the rebalances among the events of one command, which `machine` has applied."""
        for event in events:
            if isinstance(event, GroupStored):
                self._note_generation(event.group_id, event.generation, len(event.members), steady_ms)
            elif isinstance(event, GroupRemoved):
                self._groups.pop(event.group_id, None)
            elif isinstance(event, ConsumerStored) and event.key is Key.EPOCH:
                group = machine.consumer_groups.get(event.group_id)
                if event.value is None or group is None:
                    self._groups.pop(event.group_id, None)
                else:
                    self._note_generation(event.group_id, event.value, len(group.members), steady_ms)

    def ages_ms(self, group_id: str, steady_ms: int) -> list[int]:
        """Returns how long ago each remembered rebalance of a group was, the oldest first."""
        known = self._groups.get(group_id)
        return [steady_ms - at for at in known.times] if known else []

    def _note_generation(self, group_id: str, generation: int, members: int, steady_ms: int) -> None:
        known = self._groups.get(group_id)
        if known is not None and known.generation == generation:
            return  # A static member has restarted.
        times = known.times if known else ()
        has_grown = known is None or members > known.members
        # A cooperative assignor needs a second rebalance to give a new member its partitions.
        completes_growth = known is not None and known.has_grown and members == known.members
        is_merged = bool(times) and steady_ms - times[-1] < MERGED_MS
        if not (has_grown or completes_growth or is_merged):
            times = (*times, steady_ms)[-REBALANCES_KEPT:]
        self._groups[group_id] = _History(generation, members, has_grown, times)
