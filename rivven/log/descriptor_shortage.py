"""Waiting for a free file descriptor. A shortage is temporary and means neither data loss nor a bad disk.

Only threads may wait, because it blocks. The event loop fails the request instead (`is_shortage`), and the
client retries. Use this only for steps that are safe to repeat.
"""

from __future__ import annotations

import errno
import logging
import threading
from collections.abc import Callable

SHORTAGE = frozenset({errno.EMFILE, errno.ENFILE})
"""The errors of `open` when the process, or the whole system, has no free descriptor."""

PAUSE_SECONDS = 0.1
"""Pause between attempts. Descriptors become free when connections close."""

TRIES_MAX = 6000
"""The attempts to get a file descriptor, which take ten minutes. That outlasts any burst of connections, and
a leak still ends in a clear error.
"""

_log = logging.getLogger("rivven.log")


def is_shortage(error: BaseException | None) -> bool:
    """Whether the only cause of the error is that no descriptor was free."""
    return isinstance(error, OSError) and error.errno in SHORTAGE


def with_retries[T](step: Callable[[], T], pause: Callable[[float], object] | None = None) -> T:
    """Run `step`, and retry it while no file descriptor is free. A failed step must have changed nothing.

    Raises the step's errors, but a descriptor shortage only after TRIES_MAX attempts.
    """
    for tried in range(TRIES_MAX):
        try:
            return step()
        except OSError as error:
            if not is_shortage(error):
                raise
            if tried == 0:
                _log.warning("out of descriptors, what has to reach the disk waits: %s", error)
        # Every commit round calls this function, so nothing is prepared before a shortage.
        wait = pause or threading.Event().wait
        wait(PAUSE_SECONDS)
    return step()
