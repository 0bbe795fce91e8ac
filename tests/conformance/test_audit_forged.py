"""A short audit log that somebody without the key wrote anew, chained without a fault."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rivven.audit.chain import GENESIS, line_hash
from rivven.audit.verify import NOTHING_SIGNED
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.interop.logs import assert_logs
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.shipped.trail import log_of, rivven_audit

pytestmark = pytest.mark.nightly_variants


def written_anew(lines: list[bytes], *, drop: str) -> bytes:
    """The events without those of the action `drop`, numbered and chained from the beginning."""
    previous, made = GENESIS, []
    for number, fields in enumerate(item for item in map(json.loads, lines) if item["action"] != drop):
        fields |= {"sequence": number, "previous": previous}
        fields.pop("signature", None)
        line = json.dumps(fields, separators=(",", ":")).encode()
        previous = line_hash(line)
        made.append(line + b"\n")
    return b"".join(made)


@pytest.mark.medium
@pytest.mark.parametrize("changed", [False, True])
def test_forged_unsigned_audit_log_is_detected_without_a_saved_chain_hash(
    own_directory: Path, changed: bool
) -> None:
    with ShippedBroker(own_directory) as broker:
        with Client(broker.connection()) as admin:
            topic = admin.create_topic()
        assert broker.stop() == 0
    log = log_of(broker)
    rivven_audit("verify", log.parent)
    lines = log.read_bytes().splitlines()
    if changed:
        lines = [line.replace(topic.encode(), b"another-topic") for line in lines]
    log.write_bytes(written_anew(lines, drop="checkpoint"))
    report = json.loads(rivven_audit("verify", log.parent, "-o", "json", code=7))
    assert [(finding["line"], finding["reason"]) for finding in report["findings"]] == [(0, NOTHING_SIGNED)]
    with broker:  # the next start knows how far the log went
        assert_logs(broker, "the audit log ends before line")


@pytest.mark.medium
def test_start_does_not_vouch_for_a_name_that_was_changed_while_the_broker_was_stopped(
    own_directory: Path,
) -> None:
    with ShippedBroker(own_directory) as broker:
        with Client(broker.connection()) as admin:
            admin.create_topic("salaries")
            eve = admin.create_user("eve")
            admin.allow("eve", Operation.READ, ResourceType.TOPIC, "salaries")
        with Client(broker.connection(account=eve)) as reader:
            for _ in range(2):
                assert not reader.fetch("salaries", 0, max_wait_ms=0).error_code
        assert broker.stop() == 0
        log = log_of(broker)
        lines = log.read_bytes().splitlines()
        first = next(number for number, line in enumerate(lines) if b'"principal":"user:eve"' in line)
        later = [json.loads(line.replace(b"user:eve", b"user:bob")) for line in lines[first:]]
        del lines[first:]
        for event in (event for event in later if "signature" not in event):
            event |= {"sequence": len(lines), "previous": line_hash(lines[-1])}
            lines.append(json.dumps(event, separators=(",", ":")).encode())
        log.write_bytes(b"\n".join(lines) + b"\n")
        broker.start()
        with admin_of(broker) as operator:
            assert operator.audit_report()["verdict"] == "broken"
        rivven_audit("verify", log.parent, code=7)
