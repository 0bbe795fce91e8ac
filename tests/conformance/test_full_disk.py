"""A disk full to the last byte: what makes room on it works, before and after a restart, and is recorded."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rivven.audit.trail import SCARCE_EVENTS_MAX
from rivven.config.audit import AUDIT_TOPIC
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch
from tests.conformance.keys_commands import KeysCommand, encrypted
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.file_systems import failing_ext4, fill, small_ext4
from tests.shipped.trail import events, log_of, rivven_audit

pytestmark = pytest.mark.slow

PLAIN = "sasl_plaintext"
MEBIBYTES = 48
SECONDS_MAX = 30.0
SETTINGS = {"log.dir.reserve.bytes": 0, "log.segment.bytes": 1 << 20}
HOG = """
import sys
with open(sys.argv[1], "ab", buffering=0) as file:
    while True:
        try:
            file.write(bytes(4096))
        except OSError:
            pass
"""
LARGE = os.urandom(1 << 19)
VALUE = LARGE[: 1 << 16]


@contextmanager
def on_small_disk(directory: Path, **keys: object) -> Iterator[ShippedBroker]:
    """A broker with its data on a disk of its own."""
    directory.mkdir(mode=0o700)
    with small_ext4(directory / "disk", MEBIBYTES) as disk:
        made = ShippedBroker(directory, settings=SETTINGS, protocols=("sasl_ssl", PLAIN))
        made.data = disk / "data"
        made.change(data_dir=str(made.data), **keys)
        with made:
            yield made
            assert made.running, made.tail()
        assert "Traceback" not in made.logged(), made.tail()


@pytest.fixture(params=["plain", "encrypted"])
def broker(own_directory: Path, request: pytest.FixtureRequest) -> Iterator[ShippedBroker]:
    """The keys of one that encrypts are on that disk, too."""
    keys = encrypted(own_directory / "disk") if request.param == "encrypted" else {}
    with on_small_disk(own_directory, **keys) as made:
        yield made


def topic_with_records(client: Client, mebibytes: int = 4) -> str:
    topic = client.create_topic()
    for _ in range(mebibytes * 4):
        client.produced(topic, *[VALUE] * 4)
    return topic


def produce_until_full(client: Client, topic: str) -> None:
    """Records to the last one that fits, however small."""
    for size in (len(LARGE), 1 << 16, 1 << 13, 1 << 10, 1):
        while client.produce(topic, batch(LARGE[:size])).error_code == E.NONE:
            pass
    assert client.produce(topic, batch(b"x")).error_code == E.KAFKA_STORAGE_ERROR


def free(broker: ShippedBroker) -> int:
    found = os.statvfs(broker.data)
    return found.f_bavail * found.f_frsize


def is_ready(broker: ShippedBroker) -> bool:
    """What both listeners with /readyz say."""
    connection = http.client.HTTPConnection(*broker.metrics_address(), timeout=10)
    connection.request("GET", "/readyz")
    status = connection.getresponse().status
    connection.close()
    assert web_of(broker).get("/readyz").status == status
    return status == 200


def recorded(broker: ShippedBroker, event_type: str) -> list[str]:
    return [event["result"] for event in events(broker) if event["event_type"] == event_type]


@pytest.mark.nightly_variants
def test_topic_can_be_deleted_on_a_full_disk(broker: ShippedBroker) -> None:
    with Client(broker.connection(PLAIN)) as client:
        topic, other = topic_with_records(client), client.create_topic()
        fill(broker.data / "somebody's")
        assert free(broker) == 0
        broker.until(lambda: "is full" in broker.logged(), SECONDS_MAX)
        refused = client.try_create_topic("one-more")
        assert refused.error_code == E.KAFKA_STORAGE_ERROR
        assert refused.error_message == "the broker's disk is full"
        assert is_ready(broker), "consumers are served"
        done = KeysCommand(broker).run("topic", "delete", topic, "--yes")
        assert done.returncode == 0, done.stderr + broker.tail()
        broker.until(lambda: free(broker) > 2 << 20, SECONDS_MAX)
        assert recorded(broker, "topic_delete") == ["intent", "success"]
        rivven_audit("verify", log_of(broker))
        broker.until(lambda: client.produce(other, batch(b"x")).error_code == E.NONE, SECONDS_MAX)


@pytest.mark.nightly
def test_topics_can_be_deleted_while_another_process_keeps_the_disk_full(broker: ShippedBroker) -> None:
    """Whatever is free for a moment is taken by another process, and clients log in, commit and produce."""
    with Client(broker.connection(PLAIN)) as client:
        topics, other = [topic_with_records(client, 2) for _ in range(3)], client.create_topic()
        hog = subprocess.Popen([sys.executable, "-c", HOG, broker.data / "somebody's"])
        try:
            broker.until(lambda: "is full" in broker.logged(), SECONDS_MAX)
            for offset in range(SCARCE_EVENTS_MAX):
                with Client(broker.connection(PLAIN)) as another:
                    assert another.produce(other, batch(b"x")).error_code == E.KAFKA_STORAGE_ERROR
                    another.commit("group", other, offset)
            for topic in topics:
                assert client.delete_topic(topic) == E.NONE, broker.tail()
        finally:
            hog.kill()
            hog.wait()
        (broker.data / "somebody's").unlink()
        broker.until(lambda: client.produce(other, batch(VALUE)).error_code == E.NONE, SECONDS_MAX)
        rivven_audit("verify", log_of(broker))


@pytest.mark.nightly_variants
def test_records_can_be_deleted_on_a_full_disk(broker: ShippedBroker) -> None:
    """The disk is full of records, and producers go on all the time."""
    with Client(broker.connection(PLAIN)) as client:
        topic, other = topic_with_records(client, 8), client.create_topic()
        produce_until_full(client, other)
        part = m.DeleteRecordsRequest.DeleteRecordsPartition(partition_index=0, offset=-1)
        asked = m.DeleteRecordsRequest.DeleteRecordsTopic(name=topic, partitions=[part])
        request = m.DeleteRecordsRequest(topics=[asked], timeout_ms=10_000)
        answer = client.call(ApiKey.DELETE_RECORDS, 2, request)
        assert answer.topics[0].partitions[0].error_code == E.NONE, broker.tail()
        broker.until(lambda: client.produce(other, batch(VALUE)).error_code == E.NONE, SECONDS_MAX)
        assert recorded(broker, "records_delete") == ["intent", "success"]


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.nightly_variants
def test_shorter_retention_frees_a_full_disk_after_a_restart(broker: ShippedBroker, end: str) -> None:
    with Client(broker.connection(PLAIN)) as client:
        topic, other = topic_with_records(client, 8), client.create_topic()
        produce_until_full(client, other)
        fill(broker.data / "somebody's")
    if end == "stop":
        assert broker.stop() == 0, broker.tail()
    else:
        broker.kill()
    fill(broker.data / "somebody's")
    broker.start()
    done = KeysCommand(broker).run("topic", "alter", topic, "--set", "retention.ms=1")
    assert done.returncode == 0, done.stderr + broker.tail()
    with Client(broker.connection(PLAIN)) as client:
        broker.until(lambda: client.produce(other, batch(VALUE)).error_code == E.NONE, SECONDS_MAX)


@pytest.mark.nightly
def test_topic_deletion_on_a_full_disk_is_recorded_in_the_required_audit_topic(own_directory: Path) -> None:
    """Where the audit trail must reach a topic, deleting another one waits for that."""
    audit = {"output": [{"type": "file"}, {"type": "topic", "required": True}]}
    with on_small_disk(own_directory, audit=audit) as broker, Client(broker.connection(PLAIN)) as client:
        topic, other = topic_with_records(client), client.create_topic()
        for full in (topic, other):
            produce_until_full(client, full)
        assert client.delete_topic(topic) == E.NONE, broker.tail()
        lines = [json.loads(value or b"") for value in client.values(AUDIT_TOPIC)]
        assert [line["result"] for line in lines if line["event_type"] == "topic_delete"] == [
            "intent",
            "success",
        ]


def test_broker_with_a_failing_disk_is_no_longer_ready(own_directory: Path) -> None:
    own_directory.mkdir(mode=0o700)
    with failing_ext4(own_directory / "disk", 32) as disk:
        made = ShippedBroker(own_directory, settings=SETTINGS, protocols=("sasl_ssl", PLAIN))
        made.data = disk / "data"
        made.change(data_dir=str(made.data))
        with made as broker, Client(broker.connection(PLAIN)) as client:
            topic = client.create_topic()
            assert is_ready(broker)
            broker.until(
                lambda: client.produce(topic, batch(LARGE)).error_code == E.KAFKA_STORAGE_ERROR, SECONDS_MAX
            )
            assert not is_ready(broker)
            broker.kill()


def test_requests_refused_on_a_full_disk_name_the_full_disk_as_reason(own_directory: Path) -> None:
    """The audit log has a disk of its own here, for which nothing is kept back."""
    own_directory.mkdir(mode=0o700)
    with small_ext4(own_directory / "disk", 4) as disk:
        extra = {"audit": {"log_path": str(disk / "audit.log")}}
        fill(disk / "somebody's")  # but for some lines: the log would take half a megabyte at once
        os.truncate(disk / "somebody's", (disk / "somebody's").stat().st_size - 8192)
        with ShippedBroker(own_directory, protocols=("sasl_ssl", PLAIN), extra=extra) as broker:
            command = KeysCommand(broker)
            assert command.run("topic", "create", "old").returncode == 0
            fill(disk / "somebody else's")
            # The last block of the audit log may still have room for some lines.
            assert any(command.run("topic", "create", f"t{number}").returncode for number in range(20))
            for arguments in (
                ["create", "t"],
                ["delete", "old", "--yes"],
                ["alter", "old", "--set", "retention.ms=1"],
            ):
                done = command.run("topic", *arguments)
                assert done.returncode
                assert "full" in done.stderr, done.stderr
                assert "authori" not in done.stderr
            answer = command.web.post("/v1/users", {"name": "u", "password": "Pass-word 42!"})
            assert (answer.status, answer.json["error"]) == (503, "KAFKA_STORAGE_ERROR")
            assert "the disk of the audit trail is full" in answer.json["detail"]
            assert broker.tail().count("Traceback") == 0
            with Client(broker.connection(PLAIN)) as client:
                refused = client.try_create_topic("t")
            assert refused.error_code == E.KAFKA_STORAGE_ERROR
            assert refused.error_message == "the disk of the audit trail is full"
            (disk / "somebody's").unlink()
            broker.until(lambda: command.run("topic", "create", "t").returncode == 0, SECONDS_MAX)
