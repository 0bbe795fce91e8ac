"""`rivven produce` puts a key where the topic's producers put it, so that a tombstone deletes it."""

import json
from zlib import crc32

import pytest
from confluent_kafka import Producer
from kafka.partitioner.default import murmur2

from rivven_cli.exits import Exit
from rivven_shared.key_placement import SAMPLE_BYTES, SAMPLED_KEYS
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.conformance.client import fresh
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.medium

PARTITIONS = 6
KEYS = [f"customer-{number}" for number in range(100)]
LIBRDKAFKA = {"crc32": "consistent_random", "murmur2": "murmur2_random"}


def place(partitioner, key, partitions=PARTITIONS):
    key = key if isinstance(key, bytes) else key.encode()
    return (crc32(key) if partitioner == "crc32" else murmur2(key) & 0x7FFF_FFFF) % partitions


def disputed(keys):
    return [key for key in keys if place("crc32", key) != place("murmur2", key)]


OLD, NEW = disputed(KEYS)[0], disputed(f"new-{number}" for number in range(9))[0]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("keys")) as broker:
        yield broker


@pytest.fixture
def rivven(broker):
    return Terminal(broker)


def fill(rivven, topic, partitioner, keys=KEYS, value=b"{}"):
    connection = rivven.broker.connection(account=rivven.account)
    producer = Producer(connection.librdkafka(partitioner=LIBRDKAFKA[partitioner]))
    for key in keys:
        producer.produce(topic, value, key)
    assert producer.flush(60) == 0


def topic_of(rivven, partitioner, keys=KEYS, value=b"{}", partitions=PARTITIONS):
    rivven(f"topic create {(topic := fresh('t'))} -p {partitions}")
    fill(rivven, topic, partitioner, keys, value)
    return topic


def written(rivven, topic, arguments):
    return rivven.json(f"produce {topic} {arguments}")["partition"]


def lines_in(tmp_path, *records):
    (file := tmp_path / "records.jsonl").write_text("".join(json.dumps(each) + "\n" for each in records))
    return file


@pytest.mark.parametrize("partitioner", ["murmur2", "crc32"])
def test_tombstone_and_value_follow_the_topics_producers(rivven, partitioner):
    topic = topic_of(rivven, partitioner)
    assert written(rivven, topic, f"--key {OLD} --tombstone") == place(partitioner, OLD)
    assert written(rivven, topic, f"--key {NEW} v") == place(partitioner, NEW)


def test_keys_of_every_input_follow_the_topics_producers(rivven, tmp_path):
    topic, rows = topic_of(rivven, "murmur2"), tmp_path / "rows.csv"
    rows.write_text("a,b\n1,2\n")
    tombstone = lines_in(tmp_path, {"key": NEW, "value": None})
    for arguments in (
        f"--key-separator = {NEW}=v",
        f"--key {NEW} --header a=b v",
        f"--key {NEW} --input-format csv --file {rows}",
        f"--json --file {tombstone}",
    ):
        assert written(rivven, topic, arguments) == place("murmur2", NEW), arguments


def test_key_with_a_schema_is_placed_by_its_encoded_bytes(rivven, broker):
    topic = topic_of(rivven, "murmur2")
    with admin_of(broker) as admin:
        mark = b"\0" + admin.register_schema(f"{topic}-key", '"int"').to_bytes(4)
    key = disputed(mark + bytes([2 * number]) for number in range(20))[0]
    for arguments in "v", "--tombstone":
        assert written(rivven, topic, f"--encode-keys --key {key[-1] // 2} {arguments}") == place(
            "murmur2", key
        )


def test_options_settings_and_topics_without_keys_keep_their_placement(rivven, broker, tmp_path):
    topic, elsewhere = topic_of(rivven, "murmur2"), (place("murmur2", OLD) + 1) % PARTITIONS
    assert written(rivven, topic, f"--key {OLD} --tombstone --partition {elsewhere}") == elsewhere
    assert written(rivven, topic, f"--key {OLD} --tombstone --partitioner crc32") == place("crc32", OLD)
    kept = lines_in(tmp_path, {"key": OLD, "value": None, "partition": elsewhere})
    assert written(rivven, topic, f"--json --keep-partitions --file {kept}") == elsewhere
    login = broker.connection().librdkafka_file(tmp_path / "client.properties")
    login.write_text(f"{login.read_text()}\npartitioner=consistent_random\n")
    printed = run_command(["--command-config", str(login), "produce", topic, "-k", NEW, "v", "-o", "json"])
    assert json.loads(printed.out)["partition"] == place("crc32", NEW)
    for keys in [], [None]:
        keyless = topic_of(rivven, "murmur2", keys)
        for arguments in "--tombstone", "v":
            assert written(rivven, keyless, f"--key {OLD} {arguments}") == place("crc32", OLD)


def test_small_topic_takes_a_tombstone_twice_and_one_for_an_unknown_key(rivven):
    topic = topic_of(rivven, "murmur2", [OLD])
    for key in OLD, OLD, NEW:
        assert written(rivven, topic, f"--key {key} --tombstone") == place("murmur2", key)


def test_user_without_read_gets_crc32_and_causes_no_denial(rivven, broker):
    topic = topic_of(rivven, "murmur2")
    user = user_with(broker, {f"topic:{topic}": ["produce"]})
    writer = Terminal(broker, user)
    assert not writer(f"produce {topic} --key {NEW} v").err
    printed = writer(f"produce {topic} --key {OLD} --tombstone")
    assert f"{topic}-{place('crc32', OLD)}" in printed.out + printed.err and "--partitioner" in printed.err
    assert denials_of(writer) == []


def denials_of(terminal):
    """A last one is provoked, which shows that the trail has all before it."""
    terminal("topic create last", Exit.DENIED)

    def is_own(event):
        return terminal.account.user in str(event["principal"]) and event["result"] == "denied"

    trail.wait_for(terminal.broker, lambda event: is_own(event) and event["resource"].endswith("last"))
    denied = [event["resource"] for event in trail.events(terminal.broker) if is_own(event)]
    return [resource for resource in denied if not resource.endswith("last")]


@pytest.mark.parametrize("when", ["read", "write"])
def test_masked_keys_are_no_evidence(rivven, broker, when):
    topic = topic_of(rivven, "crc32", [])
    with admin_of(broker) as admin:
        config = {"fields": ["card"], "when": when}
        admin.add_data_rules([{"name": topic, "topics": [topic], "type": "MaskField", "config": config}])
    user = Terminal(broker, user_with(broker, {f"topic:{topic}": ["produce", "consume"]}))
    fill(rivven, topic, "murmur2")
    assert written(user, topic, f"--key {OLD} {{}}") == place("crc32", OLD)
    assert "mask" in user(f"produce {topic} --key {OLD} --tombstone", Exit.USAGE).err
    assert denials_of(user) == []


@pytest.mark.parametrize("key", ["token", "clear"])
def test_topic_whose_records_a_mask_withholds_is_not_taken_for_one_without_keys(
    rivven, broker, tmp_path, key
):
    topic = topic_of(rivven, "murmur2", value=b"plain text")
    with admin_of(broker) as admin:
        config = {"fields": ["card"], "key": key}
        admin.add_data_rules([{"name": topic, "topics": [topic], "type": "MaskField", "config": config}])
    user = Terminal(broker, user_with(broker, {f"topic:{topic}": ["produce", "consume"]}))
    tombstone = f"--key {OLD} --tombstone"
    assert "mask" in user(f"produce {topic} {tombstone}", Exit.USAGE).err
    login = broker.connection(account=user.account).librdkafka_file(tmp_path / "client.properties")
    without_admin_api = ["--command-config", str(login), "produce", topic, *tombstone.split()]
    assert "mask" in run_command(without_admin_api, Exit.USAGE).err
    assert written(rivven, topic, tombstone) == place("murmur2", OLD)
    if key == "clear":  # The records that pass the mask are evidence.
        fill(rivven, topic, "murmur2")
        assert written(user, topic, tombstone) == place("murmur2", OLD)


def test_tenant_follows_its_own_topic(broker):
    tenant = Terminal(broker, make_tenant(broker, fresh("acme")).account())
    topic = topic_of(tenant, "murmur2")
    assert written(tenant, topic, f"--key {OLD} --tombstone") == place("murmur2", OLD)


@pytest.mark.parametrize("partitioner", ["murmur2", "crc32"])
def test_after_adding_partitions_an_old_key_stays_and_a_new_one_keeps_the_hash(rivven, tmp_path, partitioner):
    topic = topic_of(rivven, partitioner, partitions=4)
    rivven(f"topic add-partitions {topic} {PARTITIONS}")
    deleted, doubled, *_ = (key for key in KEYS if place(partitioner, key, 4) != place(partitioner, key))
    assert written(rivven, topic, f"--key {deleted} v") == place(partitioner, deleted, 4)
    assert written(rivven, topic, f"--key {deleted} --tombstone") == place(partitioner, deleted, 4)
    assert written(rivven, topic, f"--key {NEW} v") == place(partitioner, NEW)
    fill(rivven, topic, partitioner, [doubled])
    records = lines_in(tmp_path, {"key": NEW, "value": "v"}, {"key": doubled, "value": None})
    refusal = rivven(f"produce {topic} --json --file {records}", Exit.USAGE).err
    holders = sorted(place(partitioner, doubled, count) for count in (4, PARTITIONS))
    assert f"partitions {holders[0]}, {holders[1]}" in refusal and "1 records before it" in refusal


def test_topic_that_is_too_large_to_read_is_followed_until_partitions_are_added(rivven):
    keys = [f"customer-{number}" for number in range(4000)]
    topic = topic_of(rivven, "murmur2", keys, bytes(SAMPLE_BYTES // 100))
    unread = disputed(keys[1500:])[0]
    assert written(rivven, topic, f"--key {unread} --tombstone") == place("murmur2", unread)
    rivven(f"topic add-partitions {topic} 7")
    assert "--partition" in rivven(f"produce {topic} --key {unread} --tombstone", Exit.USAGE).err


def test_a_stray_key_does_not_change_the_partitioner(rivven):
    topic = topic_of(rivven, "murmur2")
    fill(rivven, topic, "crc32", [OLD])
    assert written(rivven, topic, f"--key {NEW} v") == place("murmur2", NEW)


def test_command_and_console_put_a_value_where_they_have_seen_its_key(rivven, broker):
    """An operator sets a flag, and a Java service then writes more than is sampled."""
    topic, console = topic_of(rivven, "crc32", [OLD]), Visitor(web_of(broker))
    fill(rivven, topic, "murmur2", [f"user-{number}" for number in range(4000)], bytes(SAMPLE_BYTES // 100))
    assert written(rivven, topic, f"--key {OLD} off") == place("crc32", OLD)
    stored = console.do("POST", f"/topics/{topic}/messages", key={"text": OLD}, value={"text": "on"})
    assert stored["partition"] == place("crc32", OLD)
    assert written(rivven, topic, f"--key {NEW} v") == place("murmur2", NEW)
    assert "--partition" in rivven(f"produce {topic} --key {OLD} --tombstone", Exit.USAGE).err


def test_value_joins_a_key_that_was_read_but_is_not_among_those_that_show_the_partitioner(rivven):
    topic = topic_of(rivven, "murmur2", [f"user-{number}" for number in range(2 * PARTITIONS * SAMPLED_KEYS)])
    fill(rivven, topic, "crc32", [OLD])
    assert written(rivven, topic, f"--key {OLD} v") == place("crc32", OLD)
