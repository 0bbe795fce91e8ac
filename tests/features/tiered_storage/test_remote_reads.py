"""What readers of a tiered topic get from a real broker and SeaweedFS, also when the bucket fails."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fetch_request, read_all
from tests.conformance.settings import set_quotas
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.data_rules.masks import CARD, mask, ok
from tests.features.rest.door import Door
from tests.features.rest.reading import page, pages
from tests.features.tiered_storage.tiered import EARLIEST, EARLIEST_LOCAL, QUICK, TIERED, consume, segments
from tests.shipped.broker import ShippedBroker

pytestmark = [pytest.mark.slow, pytest.mark.interop]

MAX_TIMESTAMP, LATEST_TIERED, NEXT_UPLOAD = -3, -5, -6
VALUES = [json.dumps({"id": number, "card": CARD, "pad": "x" * 6000}).encode() for number in range(10)]
"""Three fit into a segment."""
TIMES = [4_000_000_000_000 + step for step in (10, 20, 30, 40, 90, 50, 60, 70, 80, 85)]
BASE = 9
LONG_MS = 200_000
"""A fetch that waited so long would fail the test."""


@pytest.fixture(scope="module")
def remote(seaweed):
    return seaweed.settings()


@pytest.fixture(scope="module")
def broker(tmp_path_factory, remote):
    broker = ShippedBroker(
        tmp_path_factory.mktemp("reads"), settings=QUICK, extra={"storage": {"remote": remote}}
    )
    with broker.unharmed():
        yield broker


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as client:
        yield client


def tiered(broker, client, partitions=1):
    """A topic whose offsets below BASE are only in the bucket."""
    topic = client.create_topic(None, partitions, **TIERED, message_timestamp_after_max_ms=str(2**62))
    for value, time in zip(VALUES, TIMES, strict=True):
        client.produced(topic, value, timestamps=[time])
    broker.until(lambda: client.list_offset(topic, EARLIEST_LOCAL).offset == BASE)
    return topic


def faults(broker, reason):
    return broker.metric(f'rivven_remote_faults{{reason="{reason}"}}')


def test_list_offsets_treats_local_and_tiered_segments_as_one_log(broker, client):
    topic, local = tiered(broker, client), client.create_topic()

    def offsets(name, *times):
        answers = [client.list_offset(name, time, version=11) for time in times]
        assert not any(each.error_code for each in answers)
        return [each.offset for each in answers]

    assert offsets(topic, EARLIEST, LATEST_TIERED, NEXT_UPLOAD, MAX_TIMESTAMP) == [0, BASE - 1, BASE, 4]
    assert offsets(topic, 0, TIMES[1] + 1, TIMES[5], TIMES[4] + 1) == [0, 2, 4, -1]
    client.produced(topic, b"latest", timestamps=[TIMES[4] + 1])
    assert offsets(topic, MAX_TIMESTAMP, TIMES[4] + 1) == [10, 10]
    assert offsets(local, LATEST_TIERED, NEXT_UPLOAD) == [-1, -1]
    empty = client.create_topic(**TIERED)
    broker.until(lambda: not client.list_offset(empty, LATEST_TIERED).error_code)
    assert offsets(empty, LATEST_TIERED, NEXT_UPLOAD) == [-1, 0]


def test_unresponsive_bucket_blocks_no_other_partition_and_its_response_wakes_the_fetch(
    broker, client, seaweed
):
    topic = tiered(broker, client, partitions=2)
    client.produced(topic, b"local", partition=1)
    both = fetch_request(topic, 0, max_wait_ms=LONG_MS)
    both.topics[0].partitions += fetch_request(topic, 0, partition=1).topics[0].partitions
    with ThreadPoolExecutor() as pool, Client(broker.connection()) as other:
        with seaweed.stopped():
            parked = pool.submit(other.fetch, topic, 3, max_wait_ms=LONG_MS)
            missed, local = client.call(ApiKey.FETCH, 12, both).responses[0].partitions
            assert (missed.error_code, read_all(missed.records), missed.log_start_offset) == (0, [], 0)
            assert [record.value for record in read_all(local.records)] == [b"local"]
            assert [record.value for record in read_all(client.fetch(topic, BASE).records)] == VALUES[BASE:]
            assert client.list_offset(topic, TIMES[4] + 1).error_code == 0
        assert read_all(parked.result().records)[0].value == VALUES[3]
    broker.until(lambda: client.fetch(topic, 0, max_wait_ms=0).records)
    assert client.fetch(topic, 11).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_fetch_session_gets_tiered_records_after_a_cache_miss_without_asking_again(broker, client):
    opening = fetch_request(tiered(broker, client), 0, session_epoch=0)
    opened = client.call(ApiKey.FETCH, 12, opening)
    assert opened.session_id and not opened.responses[0].partitions[0].records
    again = m.FetchRequest(max_wait_ms=LONG_MS, min_bytes=1, session_id=opened.session_id, session_epoch=1)
    [entry] = client.call(ApiKey.FETCH, 12, again).responses[0].partitions
    assert (read_all(entry.records)[0].value, entry.log_start_offset) == (VALUES[0], 0)


@pytest.mark.parametrize("reason", ["altered_object", "missing_object"])
def test_librdkafka_waits_at_a_damaged_bucket_object_until_it_is_repaired(
    broker, client, seaweed, remote, reason
):
    topic = tiered(broker, client)
    key = seaweed.keys(f"{remote['prefix']}{client.topic_id(topic)}/0/0")[1]
    whole = seaweed.read(key)
    seaweed.write(key, whole.replace(b"xxxx", b"yyyy", 1)) if reason == "altered_object" else seaweed.delete(
        key
    )
    with ThreadPoolExecutor() as pool:
        try:
            consuming = pool.submit(consume, broker.connection(), topic)
            broker.until(lambda: faults(broker, reason) == 1 and key.rpartition("/")[2] in broker.logged())
            assert client.fetch(topic, 3, max_wait_ms=LONG_MS).error_code == ErrorCode.KAFKA_STORAGE_ERROR
            assert not consuming.done()
        finally:
            seaweed.write(key, whole)
        assert consuming.result() == {0: list(enumerate(VALUES))}
    assert faults(broker, reason) == 0


def test_librdkafka_drops_aborted_records_that_are_in_the_bucket(broker, client):
    topic = client.create_topic(**TIERED)
    aborting, committing = Transactional(client), Transactional(client)
    assert (aborting.init(), committing.init()) == (0, 0)
    for value in VALUES[:4]:
        assert (aborting.send(topic, b"no" + value), committing.send(topic, value)) == (0, 0)
    assert (aborting.end(commit=False), committing.end()) == (0, 0)
    broker.until(lambda: client.list_offset(topic, -1).offset == 10)
    client.produced(topic, last := bytes(19_000))
    broker.until(lambda: segments(broker, client.topic_id(topic)) == [10])
    assert [value for _, value in consume(broker.connection(), topic)[0]] == [*VALUES[:4], last]


def test_masks_and_quotas_hold_for_records_from_the_bucket(broker, client):
    topic, reader = tiered(broker, client), client.create_user()
    client.allow(reader.user, Operation.READ, ResourceType.TOPIC, topic)
    client.allow(reader.user, Operation.READ, ResourceType.GROUP, "unused")
    ok(web_of(broker).ask("PUT", "/v1/rules", {"rules": [mask(topic)]}))
    rows = consume(broker.connection(account=reader), topic)[0]
    assert [value for _, value in rows] == [value.replace(CARD.encode(), b"****-1234") for value in VALUES]
    set_quotas(client, (("user", reader.user),), consumer_byte_rate=100)
    with Client(broker.connection(account=reader)) as limited:
        answer = limited.call(ApiKey.FETCH, 12, fetch_request(topic, 0, max_wait_ms=LONG_MS))
    assert answer.throttle_time_ms > 0 and answer.responses[0].partitions[0].records


def test_share_groups_console_and_pii_scans_read_records_from_the_bucket(broker, client):
    topic = tiered(broker, client)
    assert configure(client, topic, auto_offset_reset="earliest") == 0
    member, got = Sharer(client, topic), []
    while len(got) < len(VALUES):
        first = len(got)
        got += [value for value, _ in member.wait()]
        assert member.acknowledge((first, len(got) - 1, ACCEPT)) == 0
    assert got == VALUES
    console, offsets = Visitor(web_of(broker)), [(0, offset) for offset in range(len(VALUES))]
    assert console.found(tiered(broker, client), newest_first=False) == offsets
    assert sorted(console.found(tiered(broker, client), newest_first=True)) == offsets
    assert ok(web_of(broker).get(f"/v1/rules/scan/{tiered(broker, client)}"))["records"] == len(VALUES)


@pytest.mark.nightly
def test_broker_starts_serves_and_stops_while_its_bucket_is_unresponsive(broker, client, seaweed, remote):
    topic = tiered(broker, client)
    broker.change(storage={"remote": remote | {"timeout_secs": 0.3}})
    with seaweed.stopped():
        broker.restart()
        with Client(broker.connection()) as again:
            assert again.produced(topic, b"more") == len(VALUES)
            assert again.values(topic, BASE) == [*VALUES[BASE:], b"more"]
            assert again.list_offset(topic, EARLIEST).offset == 0
            assert again.fetch(topic, 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
            assert again.list_offset(topic, 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        broker.until(lambda: faults(broker, "unreachable"))
    assert len(consume(broker.connection(), topic)[0]) == len(VALUES) + 1
    broker.until(lambda: not faults(broker, "unreachable"))
    assert seaweed.secret not in broker.logged()


@pytest.mark.nightly
def test_a_cursor_over_http_leads_from_the_bucket_to_the_disk(broker, client):
    topic = tiered(broker, client)
    with Door(broker).client() as web:
        assert [each["value"].encode() for some in pages(web, topic, limit=4) for each in some] == VALUES
        assert page(web, topic, TIMES[2])["records"][0]["offset"] == 2
