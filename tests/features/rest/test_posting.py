"""The two POST routes of a real broker. librdkafka reads back what they have stored."""

import base64
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from rivven.features.rest.produce import ADMISSION_SECONDS
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.client import Client
from tests.features.rest.door import V2, Door
from tests.features.rest.reading import refused, stored
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

SMALL = {"max.message.bytes": "1000"}


def post(web, topic, records, embedded="json", **query):
    headers = {"Content-Type": V2.format(embedded)}
    return web.post(f"/topics/{topic}", json={"records": records}, headers=headers, params=query)


def places(answer):
    assert answer.status_code == 200, answer.text
    return [(each["partition"], each["offset"]) for each in answer.json()["offsets"]]


@pytest.fixture
def cover(door):
    """Adds a data rule for a topic, and returns its name."""
    with admin_of(door.broker) as admin:

        def add(topic, kind, **config):
            name = f"posting-{topic}"
            admin.add_data_rules([{"name": name, "topics": [topic], "type": kind, "config": config}])
            return name

        yield add


def test_each_format_is_stored_as_a_client_of_the_rest_proxy_expects(door, web):
    topic = door.topic()
    body = '{"records": [{"key": "k", "value": {"z": 1.50, "a": "\\u00e9"}}, {"key": "k", "value": null}]}'
    kind = {"Content-Type": V2.format("json") + "; charset=UTF-8"}
    answer = web.post(f"/topics/{topic}", content=body, headers=kind)
    assert answer.headers["content-type"] == "application/vnd.kafka.v2+json"
    assert answer.json() == {
        "offsets": [{"partition": 0, "offset": at, "error_code": None, "error": None} for at in (0, 1)],
        "key_schema_id": None,
        "value_schema_id": None,
    }
    due = [{"key": NOT_BEFORE_HEADER, "value": base64.b64encode(b"12").decode()}, {"key": "h", "value": None}]
    places(post(web, topic, [{"key": "k", "value": "é", "timestamp": 2**40, "headers": due}], "text"))
    places(post(web, topic, [{"key": "/w==", "value": ""}], "binary"))
    places(web.post(f"/topics/{topic}/records?key=%FF+1", content=b"\0 {\xff"))
    places(web.post(f"/topics/{topic}/records"))

    messages = list(stored(door, topic).values())
    assert [(each.key(), each.value()) for each in messages] == [
        (b'"k"', '{"z":1.50,"a":"é"}'.encode()),
        (b'"k"', None),
        (b"k", "é".encode()),
        (b"\xff", b""),
        (b"\xff 1", b"\0 {\xff"),
        (None, b""),
    ]
    assert messages[2].timestamp()[1] == 2**40
    assert messages[2].headers() == [(NOT_BEFORE_HEADER, b"12"), ("h", None)]


@pytest.mark.parametrize(
    ("query", "theirs"), [({}, "murmur2_random"), ({"partitioner": "crc32"}, "consistent_random")]
)
def test_a_key_goes_where_librdkafka_puts_it(door, web, query, theirs):
    topic, keys, expected = door.topic(7), [f"é{'k' * size}{size}" for size in range(40)], {}
    producer = Producer(door.broker.connection().librdkafka() | {"partitioner": theirs})

    def note(_error, message):
        expected[message.key().decode()] = message.partition()

    for key in keys:
        producer.produce(topic, b"v", key, on_delivery=note)
    assert producer.flush(60) == 0
    found = places(post(web, topic, [{"key": key, "value": "v"} for key in keys], "text", **query))
    assert [partition for partition, _ in found] == [expected[key] for key in keys]
    for key in keys[:5]:
        [(partition, _)] = places(web.post(f"/topics/{topic}/records", params={"key": key, **query}))
        assert partition == expected[key]


def test_keyless_records_share_a_partition_that_rotates(door, web):
    topic, used = door.topic(2), []
    for _ in range(4):
        [partition] = {partition for partition, _ in places(post(web, topic, [{"value": 1}, {"value": 2}]))}
        used.append(partition)
        assert places(post(web, topic, [{"key": 1, "value": 1, "partition": 1}]))[0][0] == 1
    assert used in ([0, 1, 0, 1], [1, 0, 1, 0])


@pytest.mark.parametrize("codec", ["producer", "gzip"])
def test_a_large_body_is_split_and_keeps_its_order(door, web, codec):
    topic = door.topic(3, **{"max.message.bytes": "200000", "compression.type": codec})
    records = [{"key": f"k{number % 50}", "value": f"{number:0900}"} for number in range(3000)]
    found = places(post(web, topic, records, "text"))
    messages = stored(door, topic, 3)
    assert len(messages) == len(records)
    assert [messages[place].value().decode() for place in found] == [each["value"] for each in records]
    for partition in range(3):
        offsets = [offset for index, offset in found if index == partition]
        assert offsets == sorted(offsets)


@pytest.mark.parametrize("good", [4, 600], ids=["on the loop", "in a worker"])
def test_one_bad_record_stores_none_of_the_others(door, web, good):
    topic = door.topic(2, **SMALL, **{"cleanup.policy": "compact"})
    records = [{"key": "k", "value": "v", "partition": number % 2} for number in range(good)]
    for bad, code in (
        ({"value": "no key"}, 42206),
        ({"key": "k", "timestamp": 2**62}, 42206),
        ({"key": "k", "valeu": "v"}, 42206),
        ({"key": "k", "value": "v" * 1000}, 41301),
        ({"key": "k", "partition": 2}, 40402),
    ):
        assert refused(post(web, topic, [*records, bad]), code).startswith(f"records[{good}]")
    assert not stored(door, topic, 2)


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_compression_that_enlarges_batches_fails_none_halfway(door, web, codec):
    topic, noise = door.topic(**SMALL, **{"compression.type": codec}), random.Random(1).randbytes
    records = [{"value": base64.b64encode(noise(size)).decode()} for size in (460, 460, 850, 930)]
    answer = post(web, topic, records, "binary")
    assert refused(answer, 41301).startswith("records[3]") and "offsets" not in answer.json()
    assert places(post(web, topic, records[:3], "binary")) == [(0, 0), (0, 1), (0, 2)]


def test_malformed_body_is_quoted_to_its_sender_and_not_in_the_log(door, web):
    topic = door.topic()
    assert "ann@example.com" in refused(post(web, topic, [{"ann@example.com": 1}]), 42206)
    assert places(post(web, topic, [{"value": 1}])) == [(0, 0)]
    assert "ann@example.com" not in door.broker.logged()


def test_other_types_topics_and_partitioners_are_refused(door, web):
    topic = door.topic()
    for embedded in ("avro", "protobuf"):
        answer = post(web, topic, [{"value": 1}], embedded)
        assert answer.status_code == 415 and "/records" in answer.json()["message"]
    assert "partitioner" in refused(post(web, topic, [{"value": 1}], partitioner="fnv"), 42206)
    for _ in range(2):  # The first has created none.
        refused(post(web, "never-created", [{"value": 1}]), 40401)
    with Client(door.broker.connection()) as client:
        assert client.commit("posting", topic, 0) == 0
    refused(post(web, "__consumer_offsets", [{"key": 1, "value": 1}]), 40301)


def test_the_right_to_produce_suffices_and_a_denial_reveals_nothing(door):
    own, other = door.topic(2), door.topic(2)
    with door.client(door.token_of(door.user((f"topic:{own}", "produce")).user)) as web:
        assert places(post(web, own, [{"value": 1, "partition": 1}])) == [(1, 0)]
        messages = {
            refused(post(web, topic, [{"value": 1, "partition": at}]), 40301).replace(topic, "")
            for topic in (other, "never-created")
            for at in (0, 9)
        }
    assert len(messages) == 1 and not stored(door, other, 2)


def test_a_rule_that_refuses_one_record_refuses_the_body_and_is_audited(door, web, cover):
    topic = door.topic(2)
    rule = cover(topic, "Validate")
    records = [{"value": "{}", "partition": 0}, {"value": "{}", "partition": 1}]
    message = refused(post(web, topic, [*records, {"value": "{secret", "partition": 1}], "text"), 42206)
    assert message.startswith("records[2]") and rule in message and "secret" not in message
    trail.wait_for(door.broker, lambda event: rule in json.dumps(event) and topic in json.dumps(event), 1)
    assert rule in refused(web.post(f"/topics/{topic}/records", content=b"{"), 42206)
    assert not stored(door, topic, 2)
    assert places(post(web, topic, records, "text")) == [(0, 0), (1, 0)]


def test_masks_on_write_store_the_same_as_for_a_kafka_client_and_may_enlarge_batches(door, web, cover):
    topic = door.topic(**SMALL)
    cover(topic, "MaskField", when="write", fields=["card"], mask_patterns={"card": "{token}"})
    records = [{"key": f"k{number}", "value": f'{{"card":"{number}"}}'} for number in range(60)]
    assert places(post(web, topic, records, "text")) == [(0, offset) for offset in range(60)]
    producer = Producer(door.broker.connection().librdkafka())
    producer.produce(topic, records[59]["value"], records[59]["key"])
    assert producer.flush(60) == 0
    messages = stored(door, topic)
    ours, theirs = ((each.key(), each.value()) for each in (messages[0, 59], messages[0, 60]))
    assert ours == theirs and ours[0] != b"k59" and b'"59"' not in ours[1]

    growing = {"value": json.dumps([{"card": "1"}] * 50)}
    assert refused(post(web, topic, [records[0], growing], "text"), 41301).startswith("records[1]")
    assert len(stored(door, topic)) == 61


def test_a_cache_finds_what_was_posted_to_its_topic(door, web):
    door.kafka.create("cache.posted", 5, **{"cleanup.policy": "compact"})
    places(post(web, "cache.posted", [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}], "text"))
    places(post(web, "cache.posted", [{"key": "a", "value": None}], "text"))
    caches = f"{door.broker.admin_url()}/v1/caches/posted"
    assert web.get(f"{caches}/a").status_code == 404 and web.get(f"{caches}/b").content == b"2"


def limit_bytes(door, user, rate):
    with admin_of(door.broker) as admin:
        admin.set_quota({"user": user}, producer_byte_rate=rate)


def test_a_body_above_its_quota_is_stored_whole(door):
    topic = door.topic(**{"max.message.bytes": "100000"})
    user = door.user((f"topic:{topic}", "produce")).user
    limit_bytes(door, user, 200_000)
    with door.client(door.token_of(user)) as web:
        assert len(places(post(web, topic, [{"value": "v" * 60_000}] * 6))) == 6


@pytest.mark.nightly
def test_a_body_that_waits_for_its_quota_ends_with_its_token(door):
    topic = door.topic(**SMALL)
    user = door.user((f"topic:{topic}", "produce")).user
    limit_bytes(door, user, 200)
    token = door.api.post("/v1/tokens", {"name": "waiting", "owner": f"User:{user}"})
    with door.client(token["token"]) as web, ThreadPoolExecutor(1) as pool:
        posting = pool.submit(post, web, topic, [{"value": "v" * 600}] * 500)
        door.broker.until(lambda: len(stored(door, topic)) > 1)  # The third batch is the first to wait.
        door.api.delete(f"/v1/tokens/{token['info']['id']}")
        at_revocation = len(stored(door, topic))
        answer = posting.result()
    refused(answer, 40101)
    offsets = [each["offset"] for each in answer.json()["offsets"] if each["error_code"] is None]
    assert offsets == [offset for _, offset in stored(door, topic)] == list(range(at_revocation))


@pytest.mark.nightly
def test_a_slow_body_is_not_stored_after_its_token_is_revoked(door):
    topic = door.topic()
    token = door.api.post("/v1/tokens", {"name": "slow"})

    def slowly():
        yield b"begun in time"
        door.api.delete(f"/v1/tokens/{token['info']['id']}")
        time.sleep(1.5 * ADMISSION_SECONDS)
        yield b", ended too late"

    with door.client(token["token"]) as web:
        refused(web.post(f"/topics/{topic}/records", content=slowly()), 40101)
    assert not stored(door, topic)


@pytest.mark.parametrize(
    ("entity", "quota", "rate"),
    [
        ("user", "producer_byte_rate", 100),
        ("topic", "producer_byte_rate", 100),
        ("user", "request_percentage", 1e-5),
    ],
)
def test_a_refused_body_counts_against_quotas(door, entity, quota, rate):
    topic = door.topic()
    user = door.user((f"topic:{topic}", "produce")).user
    name = user if entity == "user" else topic
    door.api.post("/v1/quotas", {"entity": {entity: name}, "values": {quota: rate}})
    records = [{"value": "v" * 50_000}, {"misspelled": 1}]
    with door.client(door.token_of(user)) as web:
        refused(post(web, topic, records), 42206)
        assert quota in refused(post(web, topic, records), 42901)


FAULTS = """
from rivven.api.topic_log_access import TopicHandle
from rivven.errors import ErrorCode, RivvenError

append = TopicHandle.append


def append_with_faults(self, batches, wait, acks, now_ms):
    for position, batch in batches:
        if b"refused" in bytes(batch[1]):
            wait.settle(position, RivvenError("", ErrorCode.NOT_ENOUGH_REPLICAS))
        elif b"unconfirmed" in bytes(batch[1]):
            batch[0].append(batch[1], batch[2], now_ms)
            wait.settle(position, RivvenError("", ErrorCode.REQUEST_TIMED_OUT))
        elif b"unanswered" in bytes(batch[1]):
            batch[0].append(batch[1], batch[2], now_ms)
        else:
            append(self, [(position, batch)], wait, acks, now_ms)


TopicHandle.append = append_with_faults
TopicHandle.append_all = lambda self, found, wait, first, *rest: self.append(
    enumerate(found.each(), first), wait, *rest
)
"""


@pytest.fixture(scope="module")
def faulty(tmp_path_factory):
    """A broker with `FAULTS`, and with a limit on keys."""
    extra = {"validation": {"key": {"max_size": 3}}}
    with ShippedBroker(tmp_path_factory.mktemp("faulty"), extra=extra).patch(FAULTS) as broker:
        yield Door(broker)


def test_the_limits_of_the_broker_are_tried_beforehand(faulty):
    topic = faulty.topic(2)
    records = [{"key": "k", "partition": 0}, {"key": "long", "partition": 1}]
    with faulty.client() as web:
        assert refused(post(web, topic, records, "text"), 42206).startswith("records[1]")
    assert not stored(faulty, topic, 2)


def test_a_partial_failure_tells_the_fate_of_each_record(faulty):
    with faulty.client() as web:
        for fault, code, kept in (("refused", 50302, []), ("unconfirmed", 50303, [(0, 1)])):
            topic = faulty.topic(2, **SMALL)
            sent = [(0, "first"), (0, fault), (0, "behind"), (1, "first"), (1, "beside"), (1, "behind")]
            records = [{"partition": at, "value": text.ljust(600)} for at, text in sent]
            answer = post(web, topic, records)
            refused(answer, 50302)
            fates = [(each["offset"], each["error_code"]) for each in answer.json()["offsets"]]
            assert fates == [(0, None), (None, code), (None, 50302), (0, None), (1, None), (None, 50302)]
            assert sorted(stored(faulty, topic, 2)) == [(0, 0), *kept, (1, 0), (1, 1)]


@pytest.mark.nightly
def test_a_stopping_broker_tells_which_records_are_stored_or_in_doubt(tmp_path):
    with ShippedBroker(tmp_path).patch(FAULTS) as broker, ThreadPoolExecutor(1) as pool:
        door = Door(broker)
        topic = door.topic(**SMALL)
        with door.client() as web:
            records = [{"value": text.ljust(600)} for text in ("first", "unanswered", "behind")]
            posting = pool.submit(post, web, topic, records)
            broker.until(lambda: len(stored(door, topic)) == 2)
            assert broker.stop() == 0
            answer = posting.result()
    assert "may be stored" in refused(answer, 50302)
    fates = [(each["offset"], each["error_code"]) for each in answer.json()["offsets"]]
    assert fates == [(0, None), (None, 50303), (None, 50302)]


@pytest.mark.parametrize("timestamp", [0, 1_798_833_600, 946_684_800_000])
def test_mistaken_timestamp_is_refused_only_where_it_would_expire_the_record(door, web, timestamp):
    records = [{"key": "a", "value": 1}, {"key": "b", "value": 2, "timestamp": timestamp}]
    for topic in door.topic(), door.topic(cleanup_policy="compact,delete"):
        message = refused(post(web, topic, records), 42206)
        assert message.startswith("records[1].timestamp") and "milliseconds" in message
        assert places(post(web, topic, records[:1])) == [(0, 0)]
    for keeping in (
        {"retention_ms": -1},
        {"retention_ms": 2**63 - 1},
        {"cleanup_policy": "compact"},
        {"message_timestamp_type": "LogAppendTime"},
    ):
        assert places(post(web, door.topic(**keeping), records)) == [(0, 0), (0, 1)]


def test_batch_is_not_stored_as_one_record(door, web):
    path, body = f"/topics/{door.topic()}/records", {"records": [{"value": "YQ=="}]}
    for embedded in "json", "binary", "text", "avro":
        headers = {"Content-Type": V2.format(embedded).upper() + "; charset=utf-8"}
        answer = web.post(path, json=body, headers=headers)
        assert answer.status_code == 415 and "without /records" in answer.text
    assert places(web.post(path, json=body, headers={"Content-Encoding": "identity"})) == [(0, 0)]
