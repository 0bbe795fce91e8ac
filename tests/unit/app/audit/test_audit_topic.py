"""A node finds the last line that the audit topic has, so that it goes on from there."""

import asyncio
import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from rivven.app.audit import audit_relay, auditing
from tests.unit.log.harness import batch_of, broker
from tests.unit.log.offline.repairing import KINDS

READERS = {
    "alone": auditing._last_sequence_number,
    "cluster": partial(audit_relay._last_sequence_number, key=b"k", end=200),
}


@pytest.mark.parametrize("reader", READERS)
def test_newest_audit_topic_record_is_found_inside_a_large_encrypted_batch(reader, monkeypatch):
    # The compiled code would return one buffer.
    monkeypatch.setattr("rivven.log.encryption.sealing._compiled_key_type", lambda: None)
    config, keys = KINDS[1]
    config = replace(config, segment_bytes=1 << 20)
    lines = [json.dumps({"sequence": n, "previous": "", "timestamp": ""}).encode() for n in range(501, 701)]
    with broker(config=config, keys=keys) as b:
        b.commit(batch_of(*lines))
        files = b.stop()
    with broker(files, config, keys=keys) as b:
        result = b.run(b.log.reader.read_from_disk(0, 1 << 20, 200, at_least_one=True))
        assert len(result.buffers) == 2, "the header and the records come apart"
        partition = SimpleNamespace(
            local_start_offset=0,
            log_end_offset=200,
            wait_committed=lambda _offset: asyncio.sleep(0),
            read_from=lambda *_: asyncio.sleep(0, result),
        )
        assert b.run(READERS[reader](partition)) == 700
