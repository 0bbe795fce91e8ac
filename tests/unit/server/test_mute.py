"""A silence lasts as long as the longest that was asked for, and ends once."""

import asyncio
import socket
from collections.abc import Iterator

import pytest

from rivven.server.mute import MuteTimer


@pytest.fixture
def descriptor() -> Iterator[int]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield ours.fileno()


async def test_connection_throttling_lasts_for_the_longest_requested_duration_and_ends_once(
    descriptor: int,
) -> None:
    loop = asyncio.get_running_loop()
    ended: list[float] = []
    over = asyncio.Event()

    def end() -> None:
        ended.append(loop.time())
        over.set()

    silence = MuteTimer(loop, descriptor)
    assert not silence.active
    started = loop.time()
    silence.extend(1, end)
    silence.extend(60, end)
    silence.extend(5, end)
    assert silence.active
    await asyncio.wait_for(over.wait(), 10)
    assert not silence.active
    assert len(ended) == 1
    assert ended[0] - started >= 0.06 - 0.001  # a clock tick

    silence.extend(1, end)
    assert silence.active
    silence.cancel()
    assert not silence.active
    await asyncio.sleep(0.01)
    assert len(ended) == 1
