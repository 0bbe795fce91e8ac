"""Requests that a connection repeats, against the shipped command."""

import pytest

from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, batch, produce_request
from tests.conformance.wire import frame

SHARES_BROKER = True


@pytest.mark.parametrize("acks", [0, 1])
def test_a_thousand_small_requests_in_one_write_are_all_appended(admin, acks):
    topic, values = admin.create_topic(flush_messages="100000"), [b"%d" % number for number in range(1000)]
    requests = [produce_request(topic, batch(value), acks=acks) for value in values]
    admin.send_raw(b"".join(frame(ApiKey.PRODUCE, 9, request) for request in requests))
    for offset in range(1000 * acks):
        assert admin.receive(ApiKey.PRODUCE, 9, 1).responses[0].partition_responses[0].base_offset == offset
    admin.produced(topic, b"last")
    assert admin.values(topic) == [*values, b"last"]


def test_revoked_right_denies_the_next_repetition_of_an_identical_request(admin, plain, user):
    topic = admin.create_topic()
    admin.allow(user.user, Operation.ALL, ResourceType.TOPIC, topic)
    with Client(plain, login=False) as client:
        client.login(user)
        assert [client.produced(topic, b"a") for _ in range(3)] == [0, 1, 2]
        assert [client.fetch(topic, 3, max_wait_ms=5).high_watermark for _ in range(3)] == [3, 3, 3]
        admin.revoke_all(user.user)
        assert client.fetch(topic, 3, max_wait_ms=5).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert client.produce(topic, batch(b"b")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert admin.values(topic) == [b"a"] * 3
