"""The longest turn of a broker's event loop, in processor time of its thread, while each API that takes lists
is asked for as much as it allows, by a user without any right and by the administrator.

Run as a program it is `rivven` with a loop that measures itself: SIGUSR1 writes what was measured since the
last one to the file that the environment names. Processor time holds on a busy machine too, but for what a
hypervisor takes from a virtual one, which counts as the thread's. So what took too long and changed nothing
is asked again: a turn that is long by itself is long each time.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import time
from asyncio import base_events
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from types import FrameType
from typing import Any, Final

from benches.harness.checkouts import OURS, Candidate
from benches.harness.report import Report, number, table
from benches.harness.wide_requests import wide_requests
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import DeleteTopicsRequest
from tests.conformance.client import Client
from tests.conformance.wire import Closed
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

FILE_VARIABLE: Final = "BENCH_LOOP_TURNS"
LONG_TURN_MS: Final = 50.0
"""After a longer turn, a request that has changed nothing is asked again."""
CASES_SHOWN: Final = 8
ANSWER_SECONDS_MAX: Final = 600.0
TRIES_MAX: Final = 5
PROTOCOL: Final = "sasl_plaintext"
COSTLY: Final = {ApiKey.CREATE_TOPICS: 20_000, ApiKey.METADATA: 2_000}
"""Elements for the administrator where each makes a topic. CreateTopics gets as many as a broker holds.
Metadata gets fewer, so that CreateTopics finds room: it commits each topic alone, in turns of its own."""


def measure(report: Report, directory: Path, candidates: Sequence[Candidate]) -> None:
    """Every case is printed. The table has those that are among the longest of any candidate."""
    found = {}
    for place, candidate in enumerate(candidates):
        (home := directory / str(place)).mkdir()
        found[candidate.name] = TurnsBench(home, candidate).run()
    longest = (case for turns in found.values() for case in list(turns)[:CASES_SHOWN])
    rows = [
        [case, *(number(turns[case]) if case in turns else "" for turns in found.values())]
        for case in dict.fromkeys(longest)
    ]
    report.section("longest turns", table(["processor time of the longest turn, ms", *found], rows))


class TurnsBench:
    """The requests to one broker."""

    def __init__(self, directory: Path, candidate: Candidate) -> None:
        self._name = candidate.name
        self._found: dict[str, float] = {}
        self._between: list[float] = []
        self._broker = measured_broker(directory, (PROTOCOL,), candidate)

    def run(self) -> dict[str, float]:
        """Milliseconds by case, the longest first."""
        with self._broker as broker:
            admin = broker.connection(PROTOCOL)
            with Client(admin) as client:
                nobody = admin.as_user(client.create_user())
            for who, connection in (("no rights", nobody), ("administrator", admin)):
                for key, name, version, request in wide_requests():
                    if connection is admin and key in COSTLY:
                        request = self._fewer(key, name, COSTLY[key])
                    tries = 1 if connection is admin else TRIES_MAX
                    self._ask(f"{key.name} {name}, {who}", tries, connection, key, version, request)
            names = [f"wide-{number:06d}" for number in range(COSTLY[ApiKey.CREATE_TOPICS])]
            deletion = DeleteTopicsRequest(topic_names=names)
            self._ask(
                "DELETE_TOPICS all that exist, administrator", 1, admin, ApiKey.DELETE_TOPICS, 5, deletion
            )
            self._add("between the requests", max(self._between[1:]))  # The first holds the broker's start.
        return dict(sorted(self._found.items(), key=lambda item: -item[1]))

    @staticmethod
    def _fewer(key: ApiKey, name: str, elements: int) -> Any:
        return next(request[3] for request in wide_requests(elements) if request[:2] == (key, name))

    def _ask(
        self, case: str, tries: int, connection: Connection, key: ApiKey, version: int, request: Any
    ) -> None:
        longest, refused = float("inf"), ""
        while tries and longest > LONG_TURN_MS:
            tries -= 1
            self._between.append(longest_turn(self._broker))
            try:
                with Client(connection) as client:
                    client.send(key, version, request)
                    client.receive_frame(ANSWER_SECONDS_MAX)  # not decoded, which would take seconds
            except Closed:
                refused = ", refused"
            longest = min(longest, longest_turn(self._broker))
        self._add(case + refused, longest)

    def _add(self, case: str, longest: float) -> None:
        self._found[case] = longest
        print(f"{self._name:16} {case:70} {number(longest):>10} ms", flush=True)


def measured_broker(
    directory: Path, protocols: tuple[str, ...], candidate: Candidate = OURS
) -> ShippedBroker:
    broker = ShippedBroker(directory / "turns", protocols=protocols)
    candidate.install([broker])
    broker.program = replace(candidate, entry=("-m", "benches.loop_turns")).program_in(directory)
    os.environ[FILE_VARIABLE] = str(directory / "turns.json")
    return broker


def longest_turn(broker: ShippedBroker) -> float:
    """Milliseconds, since it was last asked."""
    file = Path(os.environ[FILE_VARIABLE])
    file.unlink(missing_ok=True)
    broker.signal(signal.SIGUSR1)
    while not file.exists():
        time.sleep(0.005)
    longest: float = json.loads(file.read_text())
    return longest * 1000


def _measure(path: Path) -> None:
    """Every loop of this process measures its turns from now on; they are asyncio's, since uvloop's turns are
    not to be seen from Python."""
    os.environ["RIVVEN_EVENT_LOOP"] = "asyncio"
    once = base_events.BaseEventLoop._run_once  # type: ignore[attr-defined]
    longest = 0.0

    def measured(loop: Any) -> None:
        nonlocal longest
        started = time.thread_time()
        once(loop)
        longest = max(longest, time.thread_time() - started)

    def tell(_number: int, _frame: FrameType | None) -> None:
        nonlocal longest
        partial = path.with_suffix(".new")
        partial.write_text(json.dumps(longest))
        partial.replace(path)
        longest = 0.0

    base_events.BaseEventLoop._run_once = measured  # type: ignore[attr-defined]
    signal.signal(signal.SIGUSR1, tell)


if __name__ == "__main__":
    from rivven_cli.main import main

    _measure(Path(os.environ[FILE_VARIABLE]))
    sys.exit(main())
