"""A data directory of a version that opened nothing: times become true, what is unreadable is named."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from rivven.log.files import OsFiles
from rivven.log.upgrade_check import EXAMINATION_NAME, load_examination
from rivven.records.batch import assemble_batch, iterate_batches, patch_max_timestamp
from tests.conformance.client import Client, batch, now_ms
from tests.conformance.process import LogTail
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute

pytestmark = pytest.mark.slow

PLAIN = "sasl_plaintext"
DAY_MS = 86_400_000


def as_stored_before(data: Path, topic_id: object) -> Path:
    """Make a partition what such a version would have left of old clients' batches; its segment."""
    (data / EXAMINATION_NAME).unlink()
    folder = data / "partitions" / f"{topic_id}-0"
    [segment] = folder.glob("*.log")
    content = bytearray(segment.read_bytes())
    for position, _ in iterate_batches(content):
        patch_max_timestamp(content, -1, position)
    segment.write_bytes(content)
    for index in folder.glob("*index"):
        index.unlink()
    return segment


def test_batches_stored_by_an_old_version_are_scanned_once_and_unreadable_ones_are_reported(
    own_directory: Path,
) -> None:
    with ShippedBroker(own_directory, protocols=(PLAIN,)) as broker:
        times = [now_ms() - 3 * DAY_MS + index * 1000 for index in range(10)]
        with Client(broker.connection(PLAIN)) as client:
            topic = client.create_topic()
            for time in times:
                assert client.produce(topic, batch(b"v", timestamps=[time])).error_code == 0
            topic_id = client.topic_id(topic)
        assert broker.stop() == 0
        data = broker.data
        segment = as_stored_before(data, topic_id)
        content = segment.read_bytes()
        position, header = list(iterate_batches(content))[4]
        end = position + header.size_bytes
        unreadable = assemble_batch(header._replace(attributes=1), content[position + 61 : end])
        segment.write_bytes(content[:position] + unreadable + content[end:])
        log = LogTail(broker)
        broker.start()
        line = log.wait_for("nobody can read offsets 4 to 4")
        assert f"{segment.name}, position {position}" in line
        log.wait_for("what earlier versions stored has been examined")
        for _ in range(2):
            with Client(broker.connection(PLAIN)) as client:
                assert client.list_offset(topic, times[7]).offset == 7
                assert client.list_offset(topic, -3).offset == 9
                assert broker.metric("rivven_unreadable_batches") == 1
            assert broker.stop() == 0
            found = load_examination(OsFiles(), str(data))
            assert found is not None
            assert found.waiting == frozenset()
            broker.start()
        assert broker.stop() == 0
        named = re.search(r"`rivven (log repair (\S+) --position (\d+))`", line)
        assert named is not None
        assert (named[2], int(named[3])) == (str(segment), position)
        execute([RIVVEN, *named[1].split(), "--yes"], check=True)
        broker.start()
        with Client(broker.connection(PLAIN)) as client:
            assert client.values(topic) == [b"v"] * 9
            assert broker.metric("rivven_unreadable_batches") == 0
