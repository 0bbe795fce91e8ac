"""Spreads the first uses of logs over many iterations of the event loop.

After a clean stop, a log is opened on the loop when it is first used. That takes from half a millisecond to
some tens, depending on its producers and on the index of its active segment. One request can name hundreds of
logs, and all clients come back at the same moment, so the opens would add up to seconds.

Every open is therefore counted as *work*, in units of one producer entry. Once `WORK_PER_PAUSE` is reached, a
pause is *due*, and code that can wait does so before it opens another log. The first in line sleeps, which
leaves the loop to others, and the count begins again. The open itself stays synchronous: code that cannot
wait opens the log at once, and nobody ever sees a half-open log.
"""

from __future__ import annotations

import asyncio

WORK_PER_PAUSE = 5_000
"""How much opening of logs may happen before a pause for the event loop, in units of loading one producer's
state. So many take about 10 ms.
"""

WORK_OF_A_LOG = 150
"""The estimated cost of listing a log's directory and reading its small files, in units of loading one
producer's state.
"""

WORK_OF_A_SEGMENT = 10
INDEX_ENTRIES_PER_WORK = 10

PAUSE_SECONDS = 0.001
"""The pause between slices of opening logs. It is a timer, because a request needs several iterations of the
event loop, and a bare yield allows only one.
"""


class FirstUses:
    """The queue of tasks that wait to open a log of one directory, so that opening many logs does not stall
    the event loop.
    """

    __slots__ = ("_line", "_work", "pause_is_due")

    def __init__(self) -> None:
        self._line = asyncio.Lock()
        self._work = 0
        self.pause_is_due = False

    def opened(self, *, producers: int, segments: int, index_entries: int) -> None:
        """Count the work that opening a log has just taken, towards the next pause."""
        self._work += WORK_OF_A_LOG + producers
        self._work += WORK_OF_A_SEGMENT * segments + index_entries // INDEX_ENTRIES_PER_WORK
        self.pause_is_due = self._work >= WORK_PER_PAUSE

    async def wait(self) -> None:
        """Return when a log may be opened. The caller must open it before it awaits anything else."""
        if not self.pause_is_due:
            return
        async with self._line:
            if self.pause_is_due:
                await asyncio.sleep(PAUSE_SECONDS)
                self._work = 0
                self.pause_is_due = False
