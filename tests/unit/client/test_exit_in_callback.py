"""A signal's handler often runs in a delivery callback, the first Python code after a wait in librdkafka."""

import signal
import sys

import confluent_kafka
import pytest

from rivven_client.greenlets import poll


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
