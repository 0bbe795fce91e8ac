"""Records that are refused for their timestamps get one log line, with both times."""

import re

import pytest

from rivven.audit.events import timestamp
from rivven.errors import ErrorCode
from rivven.records.compression import CODECS
from tests.conformance.client import Client, batch, now_ms
from tests.shipped.broker import ShippedBroker

pytestmark = [pytest.mark.slow, pytest.mark.nightly_variants]


@pytest.mark.parametrize(
    ("count", "codec", "in_nanoseconds"),
    [(3, "uncompressed", False), (20_000, "zstd", True)],
    ids=["on the loop", "in a worker"],
)
def test_many_timestamp_refusals_are_logged_in_one_line(tmp_path, count, codec, in_nanoseconds):
    wrong_ms = now_ms() * 10**6 if in_nanoseconds else now_ms() + 8 * 86_400_000
    records = batch(*[b"v"] * count, timestamps=[wrong_ms] * count, codec=CODECS[codec])
    with ShippedBroker(tmp_path).unharmed() as broker, Client(broker.connection()) as client:
        topic = client.create_topic()
        for _ in range(3):
            assert client.produce(topic, records).error_code == ErrorCode.INVALID_TIMESTAMP
    [line] = [line for line in broker.logged().splitlines() if "are refused" in line]
    assert topic in line and f"dated {wrong_ms if in_nanoseconds else timestamp(wrong_ms)}" in line
    assert re.search(r"this node's time is 20\d\d-.*message.timestamp.after.max.ms", line)
