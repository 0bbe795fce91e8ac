"""A signal's handler often runs in a callback, the first Python code after a wait in librdkafka."""

import signal
import sys

import confluent_kafka
import pytest

from rivven_client import sync
from rivven_client.gevent_support import poll
from tests.shipped.ports import free_port


@pytest.mark.parametrize(
    ("handler", "expected"),
    [
        (signal.default_int_handler, KeyboardInterrupt()),
        (lambda *_: sys.exit(), SystemExit()),
        (lambda *_: sys.exit(3), SystemExit(3)),
    ],
)
def test_exit_in_a_delivery_callback_reaches_the_program_unchanged(handler, expected):
    client = confluent_kafka.Producer({"log_level": 0})
    client.produce("t", b"v", on_delivery=lambda *_: handler(signal.SIGINT, None))
    client.purge()
    with pytest.raises(type(expected)) as raised:
        poll(client, 30)
    assert (raised.value.args, raised.value.__context__) == (expected.args, None)


@pytest.mark.medium
def test_ctrl_c_in_a_callback_of_a_consumer_reaches_the_program_unchanged():
    pending = [signal.SIGINT]

    def interrupt(_statistics):
        if pending:
            signal.default_int_handler(pending.pop(), None)

    settings = {"statistics.interval.ms": 50, "stats_cb": interrupt}
    consumer = sync.Consumer("t", group="g", servers=f"127.0.0.1:{free_port()}", tls=False, settings=settings)
    with pytest.raises(KeyboardInterrupt), consumer:
        next(consumer)
