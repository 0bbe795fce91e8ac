"""The threads that one test has started. Earlier tests of the same file may have left others."""

import threading

from tests.shipped.waiting import until


class NewThreads:
    def __init__(self, name):
        self._name, self._earlier = name, set(threading.enumerate())

    def alive(self):
        """The running threads that have this in their name, and have started since this object was made."""
        return [
            each for each in threading.enumerate() if self._name in each.name and each not in self._earlier
        ]

    def until_ended(self):
        until(lambda: not self.alive(), why=self.alive)


def background_calls():
    """The threads of the SDK's `in_thread`.

    A consumer that is closed while its broker is away finishes on one. That takes up to a minute unless the
    broker comes back, so an outage test waits for them before it stops its broker.
    """
    return NewThreads("(_run_into_future)")
