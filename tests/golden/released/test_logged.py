"""Stored write-ahead logs are replayed, and look as `docs/internals/formats.md` says. See `logged.py`."""

import struct
from uuid import UUID

import pytest
from crc32c import crc32c

from rivven.log.files import OsFiles
from rivven.log.offline.dump import dump_segment
from tests.conformance.client import Client
from tests.golden.released.logged import FIRST_WRITER, KINDS, PROTOCOL, TOPIC, VALUES, is_logged, restored
from tests.shipped.earlier import (
    EIGHTH_RELEASE,
    ELEVENTH_RELEASE,
    FIFTH_RELEASE,
    NINTH_RELEASE,
    RELEASED,
    SEVENTH_RELEASE,
    SIXTH_RELEASE,
    TENTH_RELEASE,
    TWELFTH_RELEASE,
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "commit",
    [
        RELEASED,
        pytest.param(TWELFTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(ELEVENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(TENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(NINTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(EIGHTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(SEVENTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(SIXTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(FIFTH_RELEASE, marks=pytest.mark.nightly),
        pytest.param(FIRST_WRITER, marks=pytest.mark.nightly),
    ],
)
@pytest.mark.parametrize("kind", KINDS)
def test_broker_replays_a_released_versions_wal_and_serves_records_missing_from_segments(
    commit, kind, tmp_path
):
    broker = restored(commit, kind, tmp_path)
    segments = broker.data.glob("partitions/*/*.log")
    assert [len(list(dump_segment(OsFiles(), str(path)))) for path in segments] == [1, 1]
    with broker, Client(broker.connection(PROTOCOL)) as client:
        assert [client.values(TOPIC, partition=partition) for partition in (0, 1)] == VALUES
        assert client.produced(TOPIC, b"new") == len(VALUES[0])
    assert not is_logged(broker.data) and not list(broker.data.glob("wal-*"))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("commit", "version"),
    [
        (FIFTH_RELEASE, 1),
        (SIXTH_RELEASE, 2),
        (SEVENTH_RELEASE, 2),
        (EIGHTH_RELEASE, 2),
        (NINTH_RELEASE, 2),
        (TENTH_RELEASE, 2),
        (ELEVENTH_RELEASE, 2),
        (TWELFTH_RELEASE, 2),
        (RELEASED, 2),
    ],
)
def test_released_wal_frames_can_be_read_by_the_documented_format_alone(commit, version, kind, tmp_path):
    data = restored(commit, kind, tmp_path).data
    content, found = (data / "wal-0").read_bytes(), []
    assert is_logged(data) and content[:12] == b"RVWL\0%c\0\0\0\0\0\x10" % version
    assert content[28:32] == crc32c(content[:28]).to_bytes(4)
    padding_at = 32
    if version == 2:
        assert content[32:36] == b"RVWI" and content[84:88] == crc32c(content[32:84]).to_bytes(4)
        padding_at = 88
    assert not any(content[padding_at:4096])
    for number, at in enumerate(range(4096, 7 * 4096, 4096), 1):
        salt, stored_number, length, crc = struct.unpack_from(">16sQII", content, at)
        entry = content[at + 32 : at + 32 + length]
        assert (salt, stored_number, crc) == (content[12:28], number, crc32c(content[at : at + 28] + entry))
        topic, partition, segment, _, end, size = struct.unpack_from(">16siqqqI", entry)
        assert (data / f"partitions/{UUID(bytes=topic)}-{partition}/{segment:020d}.log").exists()
        assert size == length - 48 and (VALUES[partition][end - 1] in entry) == (kind == "plain")
        found.append((partition, end))
    assert found == [(0, 2), (0, 3), (0, 4), (1, 2), (1, 3), (1, 4)]
