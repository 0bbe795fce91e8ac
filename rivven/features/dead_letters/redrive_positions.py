"""Reads and stores the letters that a redrive holds back, on the coordinator of its position.

A redrive's position is the state of a share group of its own. A letter that the redrive has
passed, but must look at again, is *held*. It is stored as what it is to a share group: an unfinished record
below the end of the window. So it needs no format of its own, never expires, and goes with a reset. A client
that knows only start offsets begins at the first held letter, which repeats jobs but loses none.
"""

from __future__ import annotations

from itertools import chain, islice

from rivven.api.share.coordinator_relay import Relay
from rivven.app.services import Services
from rivven.core.time_slices import iterate_with_pauses
from rivven.groups.share.commands import SetWindows
from rivven.groups.share.delivery import Run, Window
from rivven.groups.share.group import Describe
from rivven.http.relay.job_questions import HoldLetters, ListHeldLetters
from rivven_client.jobs.dead_letters import HELD_MAX


async def held_letters(s: Services, asked: ListHeldLetters) -> list[tuple[int, int, list[int]]]:
    """Returns the index, the position and the held offsets of each partition that has held letters. Raises
    RivvenError.
    """
    group = await _coordinator(s).submit_locally(asked.group_id, Describe())
    found = []
    async for (topic_id, index), window in iterate_with_pauses(list(group.windows.items()), 16):
        if topic_id == asked.topic_id and window.runs:
            # The caller may name any share group, and that of a queue can have far more unfinished records.
            offsets = chain.from_iterable(range(run.first, run.end) for run in window.runs)
            found.append((index, window.end, list(islice(offsets, HELD_MAX))))
    return found


async def hold_letters(s: Services, asked: HoldLetters) -> None:
    """Stores a position together with its held letters, so that a crash keeps both or neither. Raises
    RivvenError.
    """
    coordinator = _coordinator(s)
    await coordinator.submit_locally(asked.group_id, Describe())  # Only Kafka's request may create a group.
    runs = tuple(Run(offset, offset + 1, deliveries=0) for offset in asked.held)
    windows = SetWindows({asked.place: Window(asked.position, runs=runs)})
    await coordinator.submit_locally(asked.group_id, windows, asked.payer)


def _coordinator(s: Services) -> Relay:
    return Relay(s.config.node.id, s.groups, s.replicas, None)
