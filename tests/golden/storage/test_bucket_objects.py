"""A partition that an earlier commit uploaded in format 1: every later version reads it."""

from __future__ import annotations

import asyncio
import json
from hashlib import sha256
from pathlib import Path

from crc32c import crc32c
from msgspec import msgpack

from rivven.clock import SystemClock
from rivven.remote.faults import BucketFaults
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.sealing import NoKeys
from rivven.remote.store import OwnerMark, RemoteStore, read_owner
from rivven.testing.bucket import FakeBucket
from tests.unit.log.harness import TOPIC
from tests.unit.log.transactional import visible

STORED = json.loads(Path(__file__).with_name("bucket-1.json").read_text())
OBJECTS = {key: bytes.fromhex(content) for key, content in STORED.items()}
COMMITTED = [b"plain", b"yes"]


def test_bucket_objects_of_format_1_are_still_read():
    async def read():
        bucket = FakeBucket()
        bucket.objects = dict(OBJECTS)
        assert (await read_owner(bucket))[0] == OwnerMark("ours", 0)
        archive = ManifestReader(RemoteStore(bucket, BucketFaults(), SystemClock()), TOPIC, 0, NoKeys())
        assert await archive.load() and (archive.start, archive.end) == (0, 5)
        return [await archive.download(piece) async for piece in archive.pieces()]

    found = []
    for stored, footer in asyncio.run(read()):
        found += visible(bytes(stored), [(each.first_offset, each.producer_id) for each in footer.aborted])
    assert [record.key for record in found] == COMMITTED


def test_bucket_objects_of_format_1_match_the_documented_format():
    def payload(content, magic):
        assert content[:8] == magic + b"\0\1\0\0" and crc32c(content[:-4]) == int.from_bytes(content[-4:])
        return msgpack.decode(content[12:-4])

    folder, _, _, _, _, start, end, epochs, pages, newest, _ = payload(OBJECTS[f"{TOPIC}/0/head"], b"RVRH")
    assert (start, end, epochs, len(pages)) == (0, 5, [[0, 0]], 2)
    assert all(sha256(OBJECTS[folder + name]).digest() == digest for *_, name, digest in pages)
    older, found = [entry for page in pages for entry in payload(OBJECTS[folder + page[4]], b"RVRP")], []
    for *_, size, _, name, digest, footer_size, _, header in older + newest:
        stored, footer = OBJECTS[folder + name][:size], OBJECTS[folder + name][size:]
        assert (sha256(footer).digest(), len(footer), header) == (digest, footer_size, b"")
        (block,), aborted, _ = payload(footer, b"RVRF")
        assert (block[1], block[3]) == (size, crc32c(stored))
        found += visible(stored, [(first, producer) for first, _, producer in aborted])
    assert [record.key for record in found] == COMMITTED
