"""Compaction's loops give the same bytes in C and in Python, for sound and for damaged records."""

from __future__ import annotations

import random
import runpy
import sys
from collections import Counter
from types import SimpleNamespace

import pytest

from rivven.log.compaction import key_map, record_loops
from rivven.log.compaction.key_map import ENTRY_BYTES, KeyMap
from rivven.records.batch import HEADER_BYTES, Record, RecordsUnreadable, build_batch, parse_header
from tests.skips import NO_COMPILER

needs_compiled = pytest.mark.skipif(not record_loops.COMPILED, reason=NO_COMPILER)

# The lengths lie around the hash's block size.
KEYS = [None, *(bytes(n % 251 for n in range(size)) for size in (0, 1, 127, 128, 129, 256, 257, 700))]
EDGES = {
    "record_count": [0, 1, 2**31 - 1],
    "last_offset_delta": [0, 3, 2**31 - 1],
    "base_timestamp": [-(2**63), -1, 2**63 - 1],
    "base_offset": [0, 2**62],
}


def some_batch(chance: random.Random):
    """The body and header of a batch with gaps in its offsets. Some are damaged."""
    records = [
        Record(
            offset,
            chance.choice((-1, 5, 900, 2**41)),
            chance.choice((chance.choice(KEYS), b"%d" % chance.randrange(60))),
            chance.choice((None, b"", bytes(chance.randrange(70)))),
            chance.choice(((), [("h", None), ("", b"v")])),
        )
        for offset in sorted(chance.sample(range(200), chance.randrange(1, 14)))
    ]
    batch = build_batch(records)
    body, header = batch[HEADER_BYTES:], parse_header(batch)
    while chance.random() < 0.25:
        at = chance.randrange(len(body) + 1)
        body[at : at + chance.randrange(2)] = chance.randbytes(chance.randrange(2))
    if chance.random() < 0.15:
        name = chance.choice(sorted(EDGES))
        header = header._replace(**{name: chance.choice(EDGES[name])})
    return bytes(body), header


def transcript(chance: random.Random, batches: list) -> list:
    """The result of each loop for each batch, with the key map after it."""
    keys = KeyMap(chance.choice((16, 37, 500)) * ENTRY_BYTES, chance.randbytes(chance.choice((1, 32, 64))))
    results = []
    for body, header in batches:
        for loop, *arguments in (
            (record_loops.map_records, keys, chance.choice((0, 50))),
            (record_loops.select_records, keys, chance.random() < 0.5),
            (
                record_loops.rebase_timestamps,
                chance.choice((0, 2**41, 2**62)) * (header.base_timestamp >= -1),
            ),
        ):
            try:
                result = loop(body, header, *arguments)
            except RecordsUnreadable as error:
                result = str(error)
            results.append((result, keys.size, keys.table[:]))
    keys.close()
    return results


def compare(number: int, monkeypatch: pytest.MonkeyPatch) -> Counter:
    chance = random.Random(number)
    batches = [some_batch(chance) for _ in range(12)]
    monkeypatch.setattr(key_map, "SLOTS_FIRST", 16)
    transcripts = []
    for compiled in (True, False):
        monkeypatch.setattr(key_map, "COMPILED", compiled)
        monkeypatch.setattr(record_loops, "COMPILED", compiled)
        transcripts.append(transcript(random.Random(number), batches))
    assert transcripts[0] == transcripts[1], f"seed {number}"
    return Counter(type(result) for result, _, _ in transcripts[0])


@needs_compiled
@pytest.mark.parametrize("rounds", [6, pytest.param(500, marks=pytest.mark.slow)])
def test_compiled_and_python_compaction_give_the_same_bytes(rounds: int, monkeypatch) -> None:
    seen = sum((compare(number, monkeypatch) for number in range(rounds)), Counter())
    assert set(seen) == {type(None), int, str, record_loops.Selection, bytearray}


@needs_compiled
def test_sound_records_are_compacted_without_a_python_loop(monkeypatch) -> None:
    monkeypatch.delattr(record_loops, "batch_spans")
    batch = build_batch([Record(offset, 7, b"k", None) for offset in (3, 9)])
    body, header, keys = batch[HEADER_BYTES:], parse_header(batch), KeyMap(0, b"secret")
    assert record_loops.map_records(body, header, keys, 0) is None
    assert record_loops.select_records(body, header, keys, False).kept == 1
    assert record_loops.rebase_timestamps(body, header, 7) == body


@pytest.mark.parametrize("module", [key_map, record_loops])
def test_compaction_ignores_a_module_compiled_from_an_older_source(module, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "rivven.records.native", SimpleNamespace(largest_timestamp=max))
    assert runpy.run_path(module.__file__)["COMPILED"] is False
