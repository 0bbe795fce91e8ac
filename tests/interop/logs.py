"""A broker's log is written by a thread, so a line may come after the answer or metric that it belongs to."""

from __future__ import annotations

from tests.shipped.broker import ShippedBroker

WAIT_SECONDS_MAX = 30.0


def assert_logs(broker: ShippedBroker, text: str, *, after: int = 0) -> None:
    """Wait until the log holds `text` beyond its first `after` characters."""
    broker.until(lambda: text in broker.logged()[after:], WAIT_SECONDS_MAX)
