"""The child process that runs one transform or source. It exits with its runner, and cleanly on SIGTERM."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import BinaryIO, Final

from msgspec import json

from rivven.telemetry.logs import configure_logging
from rivven_client.connection import Connection
from rivven_client.profile import Profile
from rivven_connect.child_handle import Message

_PR_SET_PDEATHSIG: Final = 1


def main() -> None:
    if sys.platform == "linux":  # Unlike EOF on stdin, this also kills a hung child when the runner dies.
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    stop = threading.Event()
    # The handler may interrupt a wait that holds the event's lock, so another thread sets it.
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stop.set).start())
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    lines, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Redirect stdout to stderr, so that a library's output is not read as a message.
    if not (line := lines.readline()):
        return
    order: Message = json.decode(line)
    threading.Thread(target=_listen, args=(lines, order), daemon=True).start()
    log = configure_logging(**order["logging"])
    log.share_stream(**{order["kind"]: order["name"]})
    if order["kind"] == "source":
        _run_source(order, stop, partial(_send_to_runner, answers))
    else:
        from rivven_connect.transform_loop import run_transform

        run_transform(order, stop, partial(_send_to_runner, answers))
    log.close()
    os._exit(0)  # librdkafka's threads may still wait for a broker.


def _listen(lines: BinaryIO, order: Message) -> None:
    """Applies the runner's later messages as updates to `order`. Exits when the runner closes the pipe."""
    for line in lines:
        order.update(json.decode(line))
    os._exit(1)


def _send_to_runner(answers: BinaryIO, message: Message) -> None:
    answers.write(json.encode(message) + b"\n")
    answers.flush()


def _run_source(order: Message, stop: threading.Event, say: Callable[[Message], None]) -> None:
    from rivven_connect.config import SourceEntry, section
    from rivven_connect.postgres.settings import SourceStopped
    from rivven_connect.postgres.source import run
    from rivven_connect.postgres.status_reports import reported_status

    connection = Connection(Profile(**order["profile"]), program="rivven-connect")
    source = section(order["source"], SourceEntry)
    try:
        with reported_status(order["name"], source.config, say) as status:
            run(order["name"], source, connection, stop, status)
    except SourceStopped as stopped:
        say({"reason": str(stopped)})


if __name__ == "__main__":
    main()
