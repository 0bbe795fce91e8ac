"""Heads, pages and footers as bad input."""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256

import pytest
from msgspec.structs import replace

from rivven.log import framed_file
from rivven.remote import manifest
from rivven.remote.bucket import Altered
from rivven.remote.manifest import (
    ManifestHead,
    decode_head,
    decode_page,
    encode_head,
    encode_page,
    joined_epochs,
)
from rivven.remote.piece import (
    BLOCK_BYTES,
    Block,
    Footer,
    build_entry_and_footer,
    decode_footer,
    split_into_blocks,
)
from tests.unit.log.harness import batch_of

NAME = f"{0:020d}-0-{'a' * 16}"


def piece(base, end):
    return build_entry_and_footer(NAME, base, end, Footer((Block(end, 100, 5, 0),), ()), 0, b"")[0]


PAGE, PAGE_CONTENT = encode_page(f"{NAME}.page", [piece(0, 2), piece(2, 4)])
HEAD = ManifestHead("t/0/", 0, 3, 9, "w", 1, 8, ((0, 0), (3, 6)), (PAGE,), (piece(4, 6), piece(6, 8)))


@pytest.mark.parametrize(
    "changes",
    [
        {"folder": "t/1/"},
        {"start": 4},
        {"end": 9},
        {"counter": -1},
        {"pieces": (piece(5, 8),)},
        {"pieces": (piece(3, 8),)},
        {"pages": (), "pieces": ()},
        {"epochs": ((3, 0), (0, 6))},
        {"pieces": (replace(piece(4, 8), name="../1/head"),)},
        {"pieces": (replace(piece(4, 8), footer_size=1 << 40),)},
        {"pieces": (replace(piece(4, 8), header=b"RVNS"),)},
        {"pieces": (replace(piece(4, 8), header=b"plain"),)},
    ],
)
def test_bucket_manifest_of_another_partition_or_with_uncovered_offsets_is_refused(changes):
    assert decode_head("t/0/", encode_head(HEAD)) == HEAD
    with pytest.raises(Altered, match="t/0/head"):
        decode_head("t/0/", encode_head(replace(HEAD, **changes)))


def test_malformed_bucket_manifest_raises_only_the_tampering_error():
    payload = framed_file.decode("", encode_head(HEAD), manifest.HEAD_MAGIC, 1)[1]
    for at in range(len(payload)):
        for byte in (b"", b"\x00", b"\xc0", b"\xdd", b"\xff"):
            with suppress(Altered):
                changed = payload[:at] + byte + payload[at + 1 :]
                decode_head("t/0/", framed_file.encode(manifest.HEAD_MAGIC, 1, changed))
    with pytest.raises(Altered, match="format 2 is newer"):
        decode_head("t/0/", framed_file.encode(manifest.HEAD_MAGIC, 2, payload))


def test_manifest_page_or_object_footer_that_differs_from_its_manifest_entry_is_refused():
    assert decode_page("t/0/", PAGE, PAGE_CONTENT) == (piece(0, 2), piece(2, 4))
    other = encode_page(PAGE.name, [piece(0, 1), piece(2, 4)])[1]
    for entry in (PAGE, replace(PAGE, digest=sha256(other).digest())):
        with pytest.raises(Altered):
            decode_page("t/0/", entry, other)
    entry, content = build_entry_and_footer(NAME, 0, 2, Footer((Block(2, 100, 5, 0),), ()), 0, b"")
    for changes in ({"size": 99}, {"end_offset": 1}, {"digest": bytes(32)}):
        with pytest.raises(Altered):
            decode_footer("key", replace(entry, **changes), content)


def test_blocks_of_a_bucket_object_hold_complete_batches_up_to_a_size_limit_and_allow_offset_gaps():
    batches = [bytearray(batch_of(bytes(BLOCK_BYTES // 2), timestamp=9 - number)) for number in range(6)]
    for number, batch in enumerate(batches):
        batch[:8] = (10 * number).to_bytes(8)
    data, size = b"".join(batches), len(batches[0])
    footer = Footer(split_into_blocks(data, 45, sealed=False), ())
    assert [block[:3] for block in footer.blocks] == [(11, 2 * size, 9), (31, 4 * size, 7), (41, 5 * size, 5)]
    assert split_into_blocks(data[:-1], 99, sealed=False) == footer.blocks
    assert [footer.block_of(offset) for offset in (0, 10, 11, 40, 41)] == [0, 0, 1, 2, 3]
    footer.check("key", data[2 * size : 4 * size], 1, 2)
    with pytest.raises(Altered):
        footer.check("key", data[: 2 * size], 1, 2)


def test_bucket_manifest_keeps_leader_epochs_from_just_before_its_start_offset():
    assert joined_epochs(((0, 0), (1, 5), (2, 9)), [(2, 12), (4, 14)], 9) == ((1, 5), (2, 9), (4, 14))
    assert joined_epochs(((0, 0), (3, 5)), [(2, 9)], 0) == ((0, 0), (2, 9))
