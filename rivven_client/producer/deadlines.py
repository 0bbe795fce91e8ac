"""Keeps the deadline of records that have waited in a sender, as for a data key or for room.

librdkafka counts `delivery_timeout_s` from when it gets a record, so such a record could take twice as long.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

LATE_S = 1.0
"""A shorter wait is not worth following: librdkafka itself looks for time-outs only once a second."""


def delivery_timeout_s(settings: Mapping[str, Any]) -> float:
    """Returns the time that these settings of librdkafka allow a record. There, 0 means no limit."""
    timeout_ms = settings.get("delivery.timeout.ms", settings["message.timeout.ms"])
    return float(timeout_ms or 0) / 1000 or float("inf")


class FirstDeliveryReport:
    """A delivery callback that passes on what comes first: librdkafka's report, or the deadline's."""

    def __init__(self, answer: Callable[[Any, Any], None]) -> None:
        self._unused = [answer]  # Two threads may report, and only one can pop it.

    @property
    def was_reported(self) -> bool:
        return not self._unused

    def __call__(self, error: Any, message: Any) -> None:
        try:
            answer = self._unused.pop()
        except IndexError:
            return
        answer(error, message)
