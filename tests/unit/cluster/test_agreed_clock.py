"""One wrong clock does not decide what has expired."""

from types import SimpleNamespace

import pytest

from rivven.cluster.membership.agreed_clock import AgreedClock

NOW, YEAR = 10**12, 365 * 86_400_000


@pytest.mark.parametrize(
    ("own", "others"),
    [
        (YEAR, [0, 0]),
        (-YEAR, [0, 0]),
        (0, [YEAR, 0]),
        (0, [-YEAR]),
        (0, [900, 900]),
        (-YEAR, [0, 0, 0]),
        (0, []),
    ],
)
def test_the_majority_has_the_time(own, others):
    clock = AgreedClock(SimpleNamespace(now_ms=lambda: NOW + own, monotonic=lambda: 5.0))
    for node, offset in enumerate(others):
        clock.note(node, NOW + offset)
    assert clock.now_ms() == NOW
