"""`FetchLayout` reads and writes what the codec does, and reads nothing that the codec refuses."""

from random import Random
from uuid import UUID

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.codec import parse_request, write_request, write_response_buffers
from rivven.protocol.fetch_layout import fetch_layout

OFFERED = APIS[ApiKey.FETCH]
VERSIONS = range(OFFERED.min, OFFERED.max + 1)
Request, Response = m.FetchRequest, m.FetchResponse
TOPICS = [{"topic": "orders", "topic_id": UUID(int=1)}, {"topic": "é" * 100, "topic_id": UUID(int=2)}]


def request_bytes(version, partitions=2):
    epochs = {"current_leader_epoch": 3, "last_fetched_epoch": 2}
    rows = [
        Request.FetchPartition(partition=n, fetch_offset=n << 33, partition_max_bytes=900 + n, **epochs)
        for n in range(partitions)
    ]
    request = Request(
        max_wait_ms=500,
        min_bytes=2,
        max_bytes=9000,
        isolation_level=1,
        session_id=77,
        session_epoch=5,
        topics=[Request.FetchTopic(partitions=rows, **topic) for topic in TOPICS],
        forgotten_topics_data=[Request.ForgottenTopic(partitions=[8, 9], **TOPICS[0])],
        rack_id="r",
    )
    return bytearray(write_request(ApiKey.FETCH, version, request))


def as_the_codec_reads(version, body):
    request = parse_request(ApiKey.FETCH, version, memoryview(body), 0)
    key = "topic_id" if version >= 13 else "topic"
    fields = "partition", "current_leader_epoch", "fetch_offset", "last_fetched_epoch", "partition_max_bytes"
    topics = [
        (getattr(topic, key), [tuple(getattr(row, name) for name in fields) for row in topic.partitions])
        for topic in request.topics
    ]
    limits = "max_wait_ms", "min_bytes", "max_bytes", "isolation_level", "session_id", "session_epoch"
    return (
        *(getattr(request, name) for name in limits),
        topics,
        sum(len(rows) for _, rows in topics),
        [(getattr(topic, key), topic.partitions) for topic in request.forgotten_topics_data],
        bool(request.rack_id),
    )


def as_the_layout_reads(version, body, rows_max=1000):
    layout = fetch_layout(version)
    fields = layout.read(memoryview(body), 0, rows_max)
    if fields is None:
        return None
    labels = [label for label, _ in (*fields.topics, *fields.forgotten)]
    if any(layout.label(layout.topic_of(label)) != label for label in labels):
        return None  # The fast path makes this check of a name.
    return fields._replace(
        topics=[(layout.topic_of(label), list(rows)) for label, rows in fields.topics],
        forgotten=[(layout.topic_of(label), indexes) for label, indexes in fields.forgotten],
    )


@pytest.mark.parametrize("version", VERSIONS)
def test_fetch_layout_reads_a_request_as_the_codec_does_or_not_at_all(version):
    for body in (request_bytes(version), request_bytes(version, 130)):
        assert as_the_layout_reads(version, body) == as_the_codec_reads(version, body)
    random, whole = Random(version), request_bytes(version)
    for damaged in (whole + b"\0", *(whole[:size] for size in range(0, len(whole), 7)), whole[:-1]):
        assert as_the_layout_reads(version, damaged) is None
    for at in range(len(whole)):
        damaged = whole[:]
        damaged[at] ^= 1 << random.randrange(8)
        if (read := as_the_layout_reads(version, damaged)) is not None:
            assert read == as_the_codec_reads(version, damaged), at


def test_fetch_layout_reads_no_request_with_too_many_partitions():
    body = request_bytes(12)  # It names four partitions, and forgets two.
    assert [as_the_layout_reads(12, body, most) is None for most in (3, 5, 6)] == [True, True, False]


def test_version_that_is_not_offered_has_no_fetch_layout():
    assert fetch_layout(OFFERED.min - 1) is fetch_layout(OFFERED.max + 1) is None


@pytest.mark.parametrize("version", VERSIONS)
def test_fetch_layout_overwrites_only_the_wait(version):
    body = request_bytes(version)
    before = as_the_codec_reads(version, body)
    fetch_layout(version).set_max_wait(memoryview(body), 0, 17)
    assert as_the_codec_reads(version, body) == (17, *before[1:])


@pytest.mark.parametrize("isolation", [0, 1])
@pytest.mark.parametrize("version", VERSIONS)
def test_fetch_layout_writes_a_response_as_the_codec_does(version, isolation):
    layout, batches = fetch_layout(version), [b"x" * size for size in (0, 126, 127, 20_000)]
    offsets = {"high_watermark": 1 << 40, "last_stable_offset": 7, "log_start_offset": 3}
    entries = [
        Response.PartitionData(
            partition_index=n, records=each, aborted_transactions=[] if isolation else None, **offsets
        )
        for n, each in enumerate(batches)
    ]
    topics = [Response.FetchableTopicResponse(partitions=entries, **topic) for topic in TOPICS]
    response = Response(throttle_time_ms=9, session_id=77, responses=topics)
    encoded = [layout.entry(n, *offsets.values(), isolation, each) for n, each in enumerate(batches)]
    labels = [layout.label(topic["topic_id" if layout.by_id else "topic"]) for topic in TOPICS]
    parts = layout.response(5, 9, 77, [(label, encoded) for label in labels])
    assert b"".join(parts) == b"".join(write_response_buffers(ApiKey.FETCH, version, response, 5))
    assert [
        layout.records_in(entry, len(each)) for entry, each in zip(encoded, batches, strict=True)
    ] == batches
