"""Remembers how far each audit output to another machine has got, so that a start sends it the rest.

An output's *position* is the number of the first line that it may lack. It is stored at a start, regularly,
and at a stop. So after a crash an output gets some lines twice, but misses none that the audit file has.

Outputs are known by their destination, because their names change with their order in the configuration.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from functools import partial
from typing import Final

from rivven.audit.event_reader import lines_from
from rivven.audit.events import AuditEvent
from rivven.audit.sinks import SinkQueue, ThreadDelivery, sink_gap_event
from rivven.audit.state_file import StateFile
from rivven.config.audit import AuditOutput
from rivven.log.files import Files
from rivven_shared.file_owners import why_failed

_log = logging.getLogger("rivven.audit")

STORE_SECONDS: Final = 10.0
"""The time between two stores of the positions. After a crash, the lines of this time are sent again."""


class OutputPositions:
    """Resumes outputs from the audit file `log`, and stores their positions in `folder`."""

    def __init__(self, files: Files, folder: str, log: str) -> None:
        self._read = partial(lines_from, files, log)
        loss = "the audit outputs do not get the lines that they lacked at the last stop"
        self._file = StateFile(files, f"{folder}/outputs", b"RVAO", dict[str, int], loss)
        self._outputs: dict[str, tuple[SinkQueue, ThreadDelivery]] = {}
        self._absent: dict[str, int] = {}
        """The stored positions of outputs that this run lacks. An offline command has none of them."""
        self._first_of_run = 0
        self._failing = False

    def add(self, output: AuditOutput, queue: SinkQueue, delivery: ThreadDelivery) -> None:
        where = filter(None, (output.address, output.bootstrap_servers, output.topic))
        destination = " ".join((output.type, *where))
        if destination in self._outputs:
            destination += f" ({queue.name})"
        self._outputs[destination] = queue, delivery

    def resume(self, next_sequence: int) -> None:
        """Has each output send what it lacks of the lines before `next_sequence`. A new one lacks none."""
        self._first_of_run = next_sequence
        self._absent = dict(self._file.load() or {})
        for destination, (queue, delivery) in self._outputs.items():
            position = min(self._absent.pop(destination, next_sequence), next_sequence)
            queue.resume(range(position, next_sequence), partial(delivery.read, self._read))
        self.store()

    def forget_absent(self) -> Iterator[AuditEvent]:
        """Forgets the outputs that have left the configuration, and yields events for what they lack."""
        absent, self._absent = self._absent, {}
        for destination, position in absent.items():
            if position < self._first_of_run:
                yield sink_gap_event(destination, position, self._first_of_run - 1)

    async def store_periodically(self) -> None:
        """Stores the positions until cancelled."""
        while self._outputs:
            await asyncio.sleep(STORE_SECONDS)
            await asyncio.to_thread(self._store, self._positions())

    def store(self) -> None:
        """Stores the positions now. It blocks."""
        self._store(self._positions())

    def _positions(self) -> dict[str, int]:
        return self._absent | {name: queue.position for name, (queue, _) in self._outputs.items()}

    def _store(self, positions: dict[str, int]) -> None:
        try:
            self._file.store(positions)
        except OSError as error:
            if not self._failing:
                _log.warning("%s cannot be written: %s", self._file.path, why_failed(error))
            self._failing = True
        else:
            self._failing = False
