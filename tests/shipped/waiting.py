"""Waiting for a condition outside an event loop, because a busy machine outlasts any fixed sleep."""

import time
from contextlib import suppress


def until(condition, seconds=60, why=str):
    """Wait for a true result, and return it. `why` gives the message of a failure."""
    deadline, pause = time.monotonic() + seconds, 0.01
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s in vain. {why()}"
        time.sleep(pause)
        pause = min(1.5 * pause, 0.1)
    return result


def until_served(process, log, seconds, ask, not_yet):
    """Wait for a server that was just started. Until it is up, `ask` raises one of `not_yet`."""

    def answers():
        assert process.poll() is None, f"the server has ended: {log.read_text()[-2000:]}"
        with suppress(*not_yet):
            ask()
            return True

    until(answers, seconds, lambda: log.read_text()[-2000:])
