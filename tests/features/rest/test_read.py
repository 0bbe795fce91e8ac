"""Reads from a real broker, of records that librdkafka has written."""

import base64
import json

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import NewPartitions

from rivven.features.rest.page import PAGE_BYTES_MAX
from tests.features.rest.reading import code, get, offered_cursor, page, pages, values, write
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.medium


def trim(door, topic, offset, partition=0):
    door.kafka.admin_call("delete_records", [TopicPartition(topic, partition, offset)])


def test_null_empty_binary_and_repeated_headers_stay_apart(door, web):
    topic = door.topic(retention_ms=-1)
    headers = [("a", b"1"), ("a", b""), ("a", None), ("b", b"\xff")]
    write(
        door.kafka,
        topic,
        {"key": "schlüssel", "value": '<b>"\0', "headers": headers, "timestamp": 1_700_000_000_123},
        {"key": b"", "value": b""},
        {"key": b"\xfe", "value": None},
        {"value": b"\xed\xa0\x80"},
    )
    first, *others = page(web, topic, "earliest")["records"]
    assert first == {
        "partition": 0,
        "offset": 0,
        "timestamp": 1_700_000_000_123,
        "key": "schlüssel",
        "value": '<b>"\0',
        "headers": [
            {"key": "a", "value": "1"},
            {"key": "a", "value": ""},
            {"key": "a", "value": None},
            {"key": "b", "value_base64": "/w=="},
        ],
    }
    assert [{name: each[name] for name in each if name.startswith(("key", "value"))} for each in others] == [
        {"key": "", "value": ""},
        {"key_base64": "/g==", "value": None},
        {"key": None, "value_base64": "7aCA"},
    ]


def test_partitions_take_turns_and_a_limit_may_end_inside_a_batch(door, web):
    topic = door.topic(4)
    write(door.kafka, topic, *({"value": f"{n}", "partition": p} for p in (0, 1, 3) for n in range(5)))
    found = pages(web, topic, limit=2)
    assert [each[0]["partition"] for each in found[:6]] == [0, 1, 3, 0, 1, 3]
    assert max(map(len, found)) == 2
    for partition in 0, 1, 3:
        of_partition = [each["value"] for some in found for each in some if each["partition"] == partition]
        assert of_partition == ["0", "1", "2", "3", "4"]
    one = page(web, topic, partition=1, offset=3, limit=1)
    assert values(one) == ["3"]
    assert values(page(web, topic, cursor=one["cursor"])) == ["4"]
    assert code(get(web, topic, cursor=one["cursor"], partition=0)) == 42206
    of_all = page(web, topic, limit=2)["cursor"]
    assert values(page(web, topic, cursor=of_all, partition=0)) == ["2", "3", "4"]


def test_a_read_starts_at_a_time_or_at_the_end_and_finds_added_partitions(door, web):
    topic = door.topic(2, retention_ms=-1)
    old, new = 1_700_000_000_000, 1_700_000_060_000
    write(
        door.kafka,
        topic,
        {"value": "old", "timestamp": old},
        {"value": "new", "timestamp": new},
        {"value": "old", "timestamp": old, "partition": 1},
    )
    timed = page(web, topic, "2023-11-14T22:14:00Z")
    assert values(timed) == values(page(web, topic, new)) == ["new"]
    latest = page(web, topic, "latest")
    assert not latest["records"]
    door.kafka.admin_call("create_partitions", [NewPartitions(topic, 3)])
    write(door.kafka, topic, {"value": "later", "partition": 1}, {"value": "added", "partition": 2})
    for each in timed, latest:
        assert values(page(web, topic, cursor=each["cursor"])) == ["later", "added"]


@pytest.mark.slow
def test_only_committed_records_are_read(door, web):
    topic = door.topic()
    producer = Producer(door.kafka.settings(transactional_id=topic))
    producer.init_transactions(60)

    def begin(*written):
        producer.begin_transaction()
        for value in written:
            producer.produce(topic, value)
        assert not producer.flush(60)

    begin(*["aborted" * 10_000] * 20)  # More than one fetch.
    producer.abort_transaction(60)
    begin("first", "second")
    producer.commit_transaction(60)
    begin("open")
    write(door.kafka, topic, "behind the open one")
    first = page(web, topic, limit=1, wait=8)
    second = page(web, topic, cursor=first["cursor"])
    assert (values(first), values(second)) == (["first"], ["second"])
    assert not page(web, topic, cursor=second["cursor"])["records"]
    latest = page(web, topic, "latest")
    producer.commit_transaction(60)
    for each in second, latest:
        assert values(page(web, topic, cursor=each["cursor"], wait=8)) == ["open", "behind the open one"]


@pytest.mark.slow
def test_an_answer_is_bounded_but_has_a_large_record_whole(door, web):
    topic = door.topic(max_message_bytes=4 << 20)
    written = ["small", "\1" * (3 << 20), *[f"{number}" * 300_000 for number in range(8)]]
    write(door.kafka, topic, *written, compression_type="zstd", message_max_bytes=8 << 20)
    found = pages(web, topic)
    assert [each["value"] for some in found for each in some] == written
    assert all(len(some) == 1 or len(json.dumps(some)) <= PAGE_BYTES_MAX for some in found)


@pytest.mark.nightly
def test_the_largest_record_that_a_batch_may_expand_to_is_read(door, web):
    topic, value = door.topic(), b"\1" * (63 << 20)
    write(door.kafka, topic, value, "next", compression_type="zstd", message_max_bytes=64 << 20)
    [large], [following] = pages(web, topic)
    assert base64.b64decode(large["value_base64"]) == value
    assert following["value"] == "next"


def test_gone_records_are_never_skipped_in_silence(door, web):
    topic = door.topic()
    write(door.kafka, topic, "0", "1", "2")
    behind, level = (page(web, topic, limit=limit)["cursor"] for limit in (1, 2))
    trim(door, topic, 2)
    assert code(get(web, topic, cursor=behind)) == code(get(web, topic, partition=0, offset=1)) == 41001
    assert values(page(web, topic, cursor=level)) == values(page(web, topic, "earliest")) == ["2"]

    door.kafka.admin_call("create_partitions", [NewPartitions(topic, 2)])
    write(door.kafka, topic, {"value": "unseen", "partition": 1})
    trim(door, topic, 1, partition=1)
    assert code(get(web, topic, cursor=level)) == 41001


def test_410_offers_a_cursor_that_passes_only_the_gaps(door, web):
    topic = door.topic(3)
    write(door.kafka, topic, *({"value": "read", "partition": p} for p in range(3)))
    cursor = page(web, topic)["cursor"]
    write(door.kafka, topic, *({"value": f"{p}{n}", "partition": p} for p in range(3) for n in "ab"))
    for partition in 0, 2:
        trim(door, topic, 2, partition)
    offered = offered_cursor(web, topic, cursor=cursor)
    assert sorted(values(page(web, topic, cursor=offered))) == ["0b", "1a", "1b", "2b"]


def test_a_cursor_belongs_to_one_topic(door, web):
    topic, other = door.topic(), door.topic()
    write(door.kafka, topic, "0", "1")
    cursor = page(web, topic, limit=1)["cursor"]
    assert code(get(web, other, cursor=cursor)) == 41001
    with door.client(door.token_of(door.user((f"topic:{other}", "consume")).user)) as stranger:
        assert code(get(stranger, topic, cursor=cursor)) == code(get(stranger, "missing")) == 40301

    door.kafka.admin_call("delete_topics", [topic])
    assert code(get(web, topic, cursor=cursor)) == 40401
    door.kafka.create(topic)
    write(door.kafka, topic, "0", "1")
    assert code(get(web, topic, cursor=cursor)) == 41001


def test_a_wrong_query_names_its_parameter(door, web):
    topic = door.topic()
    cursor = page(web, topic)["cursor"]
    wrong = {
        "from": ["from=", "from=soon", "from=-1", "from=1700000000", f"from=latest&cursor={cursor}"],
        "cursor": ["cursor=", "cursor=%ff", f"cursor={cursor[:-1]}", f"cursor={cursor}&partition=0&offset=0"],
        "offset": [
            "offset=0",
            "partition=0&offset=-1",
            "partition=0&offset=1",
            f"partition=0&offset={2**63}",
        ],
        "partition": ["partition=-1", "partition=0&partition=0", f"partition={2**31}"],
        "limit": ["limit=0", "limit=10001", "limit=1.5"],
        "wait": ["wait=8.1", "wait=nan", "wait=-1"],
        "group": ["group=readers"],
    }
    for name, queries in wrong.items():
        for query in queries:
            answer = web.get(f"/topics/{topic}/records?{query}")
            assert code(answer) == 42206, query
            assert f"query.{name}" in answer.json()["message"], query
    assert code(get(web, topic, partition=1)) == 40402
    assert "write @1700000000" in get(web, topic, 1_700_000_000).text


@pytest.mark.nightly
def test_a_wide_topic_is_read_by_partition(door, web):
    topic = door.topic(256)
    write(door.kafka, topic, *({"value": value, "partition": 255} for value in "abc"))
    cursor = page(web, topic, limit=1)["cursor"]
    assert values(page(web, topic, cursor=cursor)) == ["b", "c"]
    door.kafka.admin_call("create_partitions", [NewPartitions(topic, 257)])
    assert code(get(web, topic)) == code(get(web, topic, cursor=cursor)) == 42206
    assert values(page(web, topic, cursor=cursor, partition=255)) == ["b", "c"]


def test_a_reader_in_debt_is_refused_and_misses_nothing(door):
    topic = door.topic()
    user = door.user((f"topic:{topic}", "consume")).user
    for number in range(2):
        write(door.kafka, topic, f"{number}" * 100_000)
    door.api.post("/v1/quotas", {"entity": {"user": user}, "values": {"consumer_byte_rate": 100}})
    with door.client(door.token_of(user)) as reader:
        cursor = page(reader, topic, limit=1)["cursor"]
        refused = get(reader, topic, cursor=cursor, wait=8)
        assert code(refused) == 42901
        assert int(refused.headers["retry-after"]) > 1
        door.api.post("/v1/quotas", {"entity": {"user": user}, "values": {"consumer_byte_rate": None}})
        assert values(page(reader, topic, cursor=cursor)) == ["1" * 100_000]


@pytest.mark.slow
def test_masks_apply_and_the_audit_report_shows_who_has_read_what(door):
    topic = door.topic()
    write(door.kafka, topic, '{"card":"4111"}', '{"card":"4111', '{"card":"4222"}', '{"card":')
    config = {"when": "read", "fields": ["card"]}
    right = f"topic:{topic}", "consume"
    with admin_of(door.broker) as admin:
        admin.add_data_rules([{"name": topic, "topics": [topic], "type": "MaskField", "config": config}])
        masked, unmasked = door.user(right).user, door.user(right, (f"rule:{topic}", "unmask")).user
        with door.client(door.token_of(masked)) as reader:
            found = [each for some in pages(reader, topic, limit=1) for each in some]
        assert [(each["offset"], each["value"]) for each in found] == [(n, '{"card":"****"}') for n in (0, 2)]
        with door.client(door.token_of(unmasked)) as reader:
            assert len(page(reader, topic)["records"]) == 4
    report = json.loads(rivven_as(door.broker, None, "audit", "report", "--json").stdout)
    readers = {
        row["principal"]: row["unmasked"] for row in report["topics"] if row["topic"] == topic and row["read"]
    }
    assert (readers[f"user:{masked}"], readers[f"user:{unmasked}"]) == ([], [topic])
