"""Audit lines beyond the file: a real syslog daemon, another broker, and the broker's own topic."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.ports import free_port
from tests.shipped.rsyslog import Rsyslog, rsyslog
from tests.shipped.trail import assert_chained, events, log_of, rivven_audit

pytestmark = [pytest.mark.slow, pytest.mark.interop]

WAIT_SECONDS_MAX = 20.0


@pytest.fixture
def daemon(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Rsyslog]:
    with rsyslog(request.param, tmp_path) as running:
        yield running


@pytest.mark.parametrize(
    ("daemon", "transport"), [(t, t) for t in ("udp", "tcp", "tls")], indirect=["daemon"]
)
@pytest.mark.nightly_variants
def test_real_syslog_daemon_receives_every_audit_line(
    daemon: Rsyslog, transport: str, tmp_path: Path
) -> None:
    syslog: dict[str, object] = {
        "type": "syslog",
        "address": f"localhost:{daemon.port}",
        "facility": "authpriv",
        "transport": transport,
    }
    if transport == "udp":
        syslog["address"] = f"127.0.0.1:{daemon.port}"
    if transport == "tls":
        syslog["ca_path"] = str(tmp_path / "pki" / "ca.crt")
    with ShippedBroker(tmp_path / "own", extra={"audit": {"output": [{"type": "file"}, syslog]}}) as broker:
        with Client(broker.connection()) as client:
            client.create_topic("seen-by-syslog")
        broker.stop()
        written = log_of(broker).read_bytes().splitlines()
        received = daemon.lines(len(written))
    heads, bodies = zip(*(line.split(b":", 1) for line in received), strict=True)
    assert [body.strip() for body in bodies] == written, "the very same bytes, in order"
    assert_chained([body.strip() for body in bodies])
    assert b"authpriv.notice rivven topic_create" in heads
    kept = tmp_path / "kept.log"
    kept.write_bytes(b"\n".join(body.strip() for body in bodies) + b"\n")
    rivven_audit("verify", kept, "--key", log_of(broker).with_name("signing.pub"))


def consumed(connection: Connection, topic: str, count: int) -> list[bytes]:
    consumer = Consumer(connection.librdkafka(group_id="auditor", enable_auto_commit="false"))
    consumer.assign([TopicPartition(topic, 0, 0)])
    found: list[bytes] = []
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while len(found) < count:
        message = consumer.poll(0.5)
        if message is not None and message.error() is None:
            found.append(message.value() or b"")
        assert time.monotonic() < deadline, f"{len(found)} of {count}"
    consumer.close()
    return found


def test_audit_topic_is_readable_with_an_ordinary_grant_and_writable_by_nobody(tmp_path: Path) -> None:
    output = [{"type": "file"}, {"type": "topic", "required": True}]
    with ShippedBroker(tmp_path / "own", extra={"audit": {"output": output}}) as broker:
        with Client(broker.connection()) as admin:
            admin.create_topic("seen-in-the-topic")
            auditor = admin.create_user()
            admin.allow(auditor.user, Operation.READ, ResourceType.TOPIC, "__rivven_audit")
            admin.allow(auditor.user, Operation.READ, ResourceType.GROUP, "auditor")
        written = log_of(broker).read_bytes().splitlines()
        received = consumed(broker.connection(account=auditor), "__rivven_audit", len(written))
        assert received[: len(written)] == written
        forger = Producer(broker.connection().librdkafka(delivery_timeout_ms=5000))
        errors: list[object] = []
        forger.produce("__rivven_audit", b"forged", on_delivery=lambda error, _message: errors.append(error))
        forger.flush(10)
        assert errors and errors[0] is not None
        broker.restart()
        written = log_of(broker).read_bytes().splitlines()
        received = consumed(broker.connection(account=auditor), "__rivven_audit", len(written))
        numbers = [json.loads(line)["sequence"] for line in received]
        assert numbers == list(range(len(numbers))), "no line is missing and none is there twice"


def test_audit_output_to_another_cluster_delivers_every_line(tmp_path: Path) -> None:
    with ShippedBroker(tmp_path / "archive") as archive:
        with Client(archive.connection()) as admin:
            admin.create_topic("security-audit")
        password = tmp_path / "password"
        password.write_text(archive.admin.password)
        stream = {
            "type": "stream",
            "bootstrap_servers": archive.connection().bootstrap,
            "topic": "security-audit",
            "username": archive.admin.user,
            "password": f"file:{password}",
            "mechanism": "SCRAM-SHA-256",
            "ca_path": str(archive.pki.ca),
            "required": True,
        }
        extra = {"audit": {"output": [{"type": "file"}, stream]}}
        with ShippedBroker(tmp_path / "own", extra=extra) as broker:
            with Client(broker.connection()) as client:
                client.create_topic("seen-elsewhere")
            broker.stop()
            written = log_of(broker).read_bytes().splitlines()
            assert archive.admin.password not in broker.tail(100_000)
        assert consumed(archive.connection(), "security-audit", len(written)) == written


def test_syslog_and_the_stream_get_the_lines_of_their_outage_after_a_stop_and_a_kill(tmp_path: Path) -> None:
    port, password = free_port(), tmp_path / "password"
    with ShippedBroker(tmp_path / "archive") as archive:
        password.write_text(archive.admin.password)
        syslog = {"type": "syslog", "address": f"127.0.0.1:{port}", "transport": "tcp"}
        stream = {
            "type": "stream",
            "bootstrap_servers": archive.connection().bootstrap,
            "topic": "security-audit",
            "username": "auditor",
            "password": f"file:{password}",
            "mechanism": "SCRAM-SHA-256",
            "ca_path": str(archive.pki.ca),
        }
        broker = ShippedBroker(
            tmp_path / "own", extra={"audit": {"output": [{"type": "file"}, syslog, stream]}}
        )
        quick = "from rivven.audit import stream_sink, trail\nstream_sink.DELIVERY_SECONDS_MAX = 2.0\n"
        with broker.patch(f"{quick}trail.TRAIL_SECONDS_TO_CLOSE = 1.0", after_imports=True):
            for end in broker.stop, broker.kill:  # Nobody listens, and the archive lacks the user.
                with Client(broker.connection()) as client:
                    client.create_topic()
                end()
                broker.start()
            written = log_of(broker).read_bytes().split(b"\n")[:-1]
            with Client(archive.connection()) as admin, rsyslog("tcp", tmp_path, port) as daemon:
                admin.create_topic("security-audit")
                admin.allow("auditor", Operation.WRITE, ResourceType.TOPIC, "security-audit")
                admin.create_user("auditor", archive.admin.password)
                received = [line.split(b":", 1)[1].strip() for line in daemon.lines(len(written))]
                assert received[: len(written)] == written
                archive.until(lambda: set(written) <= set(admin.values("security-audit")))
            assert "sink_gap" not in [event["action"] for event in events(broker)]


def test_clients_cannot_create_a_topic_with_the_audit_topics_name(broker: ShippedBroker) -> None:
    with Client(broker.connection()) as admin:
        assert admin.try_create_topic("__rivven_audit").error_code == 17
        assert [e["result"] for e in events(broker) if e["resource"] == "topic:__rivven_audit"][
            -1
        ] == "failure"


@pytest.mark.nightly
def test_librdkafka_gets_a_policy_violation_when_a_required_audit_output_is_down(tmp_path: Path) -> None:
    from confluent_kafka.admin import AdminClient, NewTopic

    stream = {"type": "stream", "bootstrap_servers": "127.0.0.1:1", "topic": "t", "required": True}
    extra = {"audit": {"output": [{"type": "file"}, stream]}}
    with ShippedBroker(tmp_path / "own", extra=extra) as broker:
        admin = AdminClient(broker.connection().librdkafka())
        (future,) = admin.create_topics([NewTopic("refused", 1, 1)]).values()
        with pytest.raises(KafkaException, match="POLICY_VIOLATION"):
            future.result(20)
