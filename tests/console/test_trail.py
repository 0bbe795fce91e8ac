"""The console's search and verification on a trail of several files, which a shipped broker has written."""

from __future__ import annotations

import json
import shutil

import pytest
from msgspec import msgpack

from rivven.audit import time_range_search, trail_read_jobs
from rivven.audit.chain import line_hash
from rivven.audit.event_reader import EventFilter
from rivven.audit.rotated_files import DIGITS
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    extra = {"audit": {"rotation": {"max_bytes": 65_536}}}
    with ShippedBroker(tmp_path_factory.mktemp("trail"), extra=extra) as broker:
        web_of(broker).get("/v1/audit/head")  # By now the trail is being signed.
        with Client(broker.connection()) as kafka:
            for number in range(300):
                kafka.fetch(f"Topic-{number}", 0)
    assert list(broker.data.glob("audit/audit.log.*"))
    return broker.data / "audit"


@pytest.fixture
def log(written, tmp_path):
    return shutil.copytree(written, tmp_path / "audit") / "audit.log"


def test_console_audit_search_covers_all_files_in_bounded_steps_across_a_rotation(log, monkeypatch):
    monkeypatch.setattr(time_range_search, "BLOCK_BYTES", 3_000)
    monkeypatch.setattr(trail_read_jobs, "SEARCH_BYTES_MAX", 10_000)
    wanted, found, cursor = msgpack.encode(EventFilter(action="consume", result="allowed")), [], ""
    while cursor is not None:
        page = trail_read_jobs.search_trail(str(log), wanted, "tOPIC-", 100, cursor)
        assert len(page["items"]) < 30
        found += [event["resource"] for event in page["items"]]
        cursor = page["next"]
        if log.exists():
            first = json.loads(log.read_bytes().splitlines()[0])["sequence"]
            log.rename(f"{log}.{first:0{DIGITS}}")
    assert found == [f"topic:Topic-{number}" for number in reversed(range(300))]


def test_console_audit_verification_reports_truncation_and_missing_keys(log, monkeypatch):
    content, keys = log.read_bytes(), log.with_name("signing.pub")
    arguments = (str(log), str(keys), line_hash(content.splitlines()[-1]))
    log.write_bytes(content + b'{"being written')
    report = trail_read_jobs.verify_trail(*arguments)
    assert report["whole"] and report["files"] > 1 and not report["findings"]
    monkeypatch.setattr(trail_read_jobs, "VERIFY_BYTES_MAX", 1)
    report = trail_read_jobs.verify_trail(*arguments)
    assert not report["whole"] and report["files"] == 1 and not report["findings"]
    log.write_bytes(content[:-9])
    assert "cut off" in str(trail_read_jobs.verify_trail(*arguments)["findings"])
    log.write_bytes(content)
    keys.write_bytes(b"")
    assert trail_read_jobs.verify_trail(*arguments)["findings"]
