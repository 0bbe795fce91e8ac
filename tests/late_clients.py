"""Keeps the log lines of an earlier test's client out of the current test.

A consumer that is closed while its broker is away finishes on a thread of its own. That can take more than a
minute, during which librdkafka logs each refused connection. pytest captures those lines for whichever test
runs then, so that a test which compares its log, or measures its memory, would fail.
"""

import logging
import threading

LOGGER = logging.getLogger("rivven_client.librdkafka")

_earlier_threads = set()


def begin_test():
    """From now on, librdkafka's lines are dropped on the background threads that exist already."""
    _earlier_threads.clear()
    _earlier_threads.update(set(threading.enumerate()) - {threading.current_thread()})
    LOGGER.addFilter(_is_of_this_test)


def _is_of_this_test(_record):
    return threading.current_thread() not in _earlier_threads
