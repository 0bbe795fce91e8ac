"""A cluster that cannot be reached, and authorities that are other ones by now."""

from __future__ import annotations

from pathlib import Path

import confluent_kafka
import pytest

from rivven.audit import stream_sink
from rivven.audit.chain import Chain, Head
from rivven.audit.events import AuditEvent
from rivven.audit.sinks import SinkFailed
from rivven.audit.stream_sink import StreamSink
from rivven_client.connection import KEEP_ALIVE
from tests.shipped.authority import Authority


@pytest.mark.medium
def test_kafka_audit_sink_rereads_its_ca_file_after_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who changes the other cluster's authority restarts nothing."""
    monkeypatch.setattr(stream_sink, "DELIVERY_SECONDS_MAX", 0.3)
    ca = tmp_path / "ca.crt"
    ca.write_bytes(Authority().pem)
    settings = {
        "bootstrap.servers": "127.0.0.1:1",
        "security.protocol": "ssl",
        "ssl.ca.location": str(ca),
        "sasl.password": "canary-stream-password",
    }
    sink = StreamSink("audit", settings)
    sink.open()
    lines = [Chain(Head()).append(AuditEvent("authentication", "login"), 1000)]
    with pytest.raises(SinkFailed, match="`stream` cannot deliver its lines: Local"):
        sink.write(lines, True)
    ca.write_bytes(b"no certificate")
    with pytest.raises(SinkFailed, match=r"ssl\.ca\.location"):
        sink.write(lines, True)
    assert "canary-stream-password" not in repr(sink)
    sink.close()


def test_kafka_audit_sink_keeps_its_connection_alive_as_the_sdk_does(monkeypatch: pytest.MonkeyPatch) -> None:
    given = {}
    real = confluent_kafka.Producer

    def noting_settings(settings):
        given.update(settings)
        return real(settings)

    monkeypatch.setattr(confluent_kafka, "Producer", noting_settings)
    sink = StreamSink("audit", {"bootstrap.servers": "127.0.0.1:1"})
    sink.open()
    sink.close()
    assert given["socket.keepalive.enable"] == "true"
    assert {name: int(given[name]) for name in KEEP_ALIVE} == KEEP_ALIVE
