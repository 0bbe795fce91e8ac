"""Lets `rivven consume --group` finish its batch and commit before a signal ends it."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

from rivven_cli.output import warn
from rivven_client.failures import ClientFailed

if TYPE_CHECKING:
    from rivven_client.consumer.record_reader import RecordReader

WRITE_GRACE_S = 2
"""How long after the signal a batch may go on. Then its unwritten records stay uncommitted."""

_ENDING = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


@contextmanager
def closing_on_signal(reader: RecordReader, *, commits: bool) -> Iterator[None]:
    """Closes the reader after the block. If it `commits`, a signal has its usual effect only afterwards."""
    if not commits or threading.current_thread() is not threading.main_thread():
        with closing(reader):
            yield
        return
    caught: list[int] = []
    handlers = ExitStack()

    def stop(number: int, _frame: object) -> None:
        caught.append(number)
        reader.stop()
        handlers.close()  # A second signal does not wait.
        handlers.callback(
            signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, signal.default_int_handler)
        )
        handlers.callback(signal.alarm, 0)
        signal.alarm(WRITE_GRACE_S)

    try:
        with closing(reader), handlers:
            for number in _ENDING:
                if signal.getsignal(number) is not signal.SIG_IGN:
                    handlers.callback(signal.signal, number, signal.signal(number, stop))
            yield
    except ClientFailed as failure:
        if not caught:
            raise
        warn(f"the last records may be shown again: {failure.reason}")
    finally:
        if caught:
            signal.raise_signal(caught[0])
