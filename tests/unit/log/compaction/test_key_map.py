"""The key map: what was put is found, growth keeps it, and it is full at its bound."""

from __future__ import annotations

import subprocess
import sys

import pytest

from rivven.log.compaction.key_map import ENTRY_BYTES, SLOTS_FIRST, SLOTS_MIN, KeyMap


def test_compaction_key_map_replaces_earlier_offsets_by_later_ones() -> None:
    keys = KeyMap(1 << 20, b"secret")
    assert keys.last_offset(b"a") == -1
    assert keys.put(b"a", 0)
    assert keys.last_offset(b"a") == 0
    assert keys.put(b"a", 2**62)
    assert keys.put(b"", 5)
    assert (keys.last_offset(b"a"), keys.last_offset(b""), keys.size) == (2**62, 5, 2)
    keys.close()


def test_compaction_key_map_keeps_every_key_when_it_grows() -> None:
    keys = KeyMap(1 << 20, b"secret")
    count = SLOTS_FIRST * 8
    for offset in range(count):
        assert keys.put(b"key-%d" % offset, offset)
    assert [keys.last_offset(b"key-%d" % offset) for offset in range(count)] == list(range(count))
    assert keys.last_offset(b"key-x") == -1
    assert keys.size == count


def test_full_compaction_key_map_refuses_new_keys_and_still_updates_known_ones() -> None:
    for buffer_bytes in (0, SLOTS_MIN * ENTRY_BYTES, 100 * ENTRY_BYTES, 3000 * ENTRY_BYTES):
        keys = KeyMap(buffer_bytes, b"secret")
        held = 0
        while keys.put(b"%d" % held, held):
            held += 1
        slots = max(SLOTS_MIN, buffer_bytes // ENTRY_BYTES)
        assert held == keys.size == int(slots * 0.7)
        assert keys.last_offset(b"%d" % held) == -1
        assert keys.put(b"0", 10**6)
        assert keys.last_offset(b"0") == 10**6
        assert all(keys.last_offset(b"%d" % n) == n for n in range(1, held))


def test_hash_secret_of_the_key_map_changes_slots_but_not_lookup_results() -> None:
    for secret in (b"one", b"two"):
        keys = KeyMap(1 << 16, secret)
        keys.put(b"k", 3)
        assert keys.last_offset(b"k") == 3


GROW_A_FULL_MAP = """
import re
from rivven.log.compaction.key_map import KeyMap

def peak():
    return int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]) << 10

before, keys = peak(), KeyMap(64 << 20, b"secret")
for offset in range(50_000):  # They touch nearly every page.
    keys.put(b"%d" % offset, offset)
while keys.grow():
    pass
assert all(keys.last_offset(b"%d" % offset) == offset for offset in range(50_000))
print(peak() - before)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_growing_key_map_stays_within_its_memory() -> None:
    assert 50 << 20 < int(subprocess.check_output([sys.executable, "-c", GROW_A_FULL_MAP])) < 72 << 20
