"""Waiting for a condition outside an event loop, because a busy machine outlasts any fixed sleep."""

import time


def until(condition, seconds=60, why=str):
    """Wait for a true result, and return it. `why` gives the message of a failure."""
    deadline, pause = time.monotonic() + seconds, 0.01
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s in vain. {why()}"
        time.sleep(pause)
        pause = min(1.5 * pause, 0.1)
    return result
