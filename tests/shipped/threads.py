"""The threads that one test has started. Earlier tests of the same process may have left others."""

import threading


class NewThreads:
    def __init__(self, name):
        self._name, self._earlier = name, set(threading.enumerate())

    def alive(self):
        """The running threads with this name that have started since this object was made."""
        return [
            each for each in threading.enumerate() if each.name == self._name and each not in self._earlier
        ]
