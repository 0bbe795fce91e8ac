"""A client that an earlier test has left behind does not log into the current test."""

from concurrent.futures import ThreadPoolExecutor

from tests import late_clients


def test_only_librdkafka_lines_of_the_current_test_are_captured(caplog):
    log = late_clients.LOGGER.error
    with ThreadPoolExecutor(1) as earlier, ThreadPoolExecutor(1) as current:
        earlier.submit(int).result()  # The first task starts the thread.
        late_clients.begin_test()
        earlier.submit(log, "of an earlier test").result()
        current.submit(log, "of a thread of this test").result()
        log("of this test")
    assert caplog.messages == ["of a thread of this test", "of this test"]
