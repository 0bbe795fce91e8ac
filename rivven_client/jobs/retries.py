"""Which failures the task adapters wait out, as a producer waits out a broker's restart."""

from __future__ import annotations

import time
from collections.abc import Callable

from rivven_client.connection import request_deadline
from rivven_client.failures import ClientFailed, OutcomeUnknown, Unavailable

FIRST_PAUSE_S = 0.05
LONGEST_PAUSE_S = 0.5
"""As long as a producer's longest pause before it connects again."""

_RETRIABLE_CODES = ("THROTTLING_QUOTA_EXCEEDED", "HTTP_429", "HTTP_502")
"""The failures that end by themselves, whatever their class: a quota, a busy node, a proxy's lost node."""


def is_retriable(error: BaseException) -> bool:
    """Whether a call that is safe to repeat may succeed later."""
    if isinstance(error, (Unavailable, OutcomeUnknown)):
        return True
    return isinstance(error, ClientFailed) and error.code in _RETRIABLE_CODES


def retry_for[Result](seconds: float, call: Callable[[], Result]) -> Result:
    """Repeats a call that is safe to repeat. All its attempts together may take `seconds`."""
    deadline = time.monotonic() + seconds
    pause_s = FIRST_PAUSE_S
    with request_deadline(seconds):
        while True:
            try:
                return call()
            except ClientFailed as failure:
                if not is_retriable(failure) or time.monotonic() + pause_s >= deadline:
                    raise
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
