"""The note of what is durable: exact after a killed process, true after any crash."""

from __future__ import annotations

import errno
import random

import pytest

from rivven.log.checkpoint import END_ENTRY_BYTES, ENDS_NAME, UNKNOWN_END, Noted, load_or_create_ends
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import DirectoryRefused, DirectoryTooNew
from rivven.testing.files import Fault
from tests.effort import examples
from tests.unit.log.harness import DIRECTORY, ROOT, TOPIC, batch_of, broker

PATH = f"{ROOT}/{ENDS_NAME}"
KEY = (TOPIC, 0)


def test_synced_offsets_file_covers_all_acknowledged_records_after_a_process_kill() -> None:
    with broker() as b:
        for number in range(5):
            b.commit(batch_of(b"x"))
            files = b.files
            assert load_or_create_ends(files, PATH, ()).get(KEY) == Noted(number + 1, 0)


def test_synced_offsets_file_may_be_stale_but_never_ahead_after_a_power_failure() -> None:
    for seed in range(examples(40)):
        with broker() as b:
            others = [b.open(partition) for partition in range(1, 80)]
            for _ in range(3):
                b.commit(batch_of(b"x"))
                b.append(batch_of(b"y"), others[seed])
            b.threads.advance(1)
            b.commit(batch_of(b"x"), batch_of(b"x"))
            b.stop(clean=False)
        b.files.crash(random.Random(seed))
        noted = load_or_create_ends(b.files, PATH, ()).get(KEY)
        assert noted is not None and 3 <= noted.durable_end <= 5


def test_damage_to_acknowledged_records_is_refused_however_old_the_checkpoint_is() -> None:
    """The checkpoint is up to ten seconds behind: everything since used to be cut at the first wrong byte."""
    with broker() as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(20)))
        files = b.stop(clean=False)
    path = f"{DIRECTORY}/{0:020d}.log"
    content = bytearray(files.content(path))
    content[len(content) // 2] ^= 1
    files.put(path, bytes(content))
    with broker(files=files) as b:
        assert not b.log.online and f"{path}, position " in str(b.log.offline_reason)
    assert files.content(path) == bytes(content)


def test_synced_offsets_file_reuses_slots_and_ignores_torn_entries() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        b.run(b.directory.delete_partition(*KEY))
        other = b.open(1)
        b.append(batch_of(b"x"), other)
        b.settle()
        files = b.files
        size = files.size(PATH)
        assert size == 2 * END_ENTRY_BYTES, "the header and one entry"
        ends = load_or_create_ends(files, PATH, ())
        assert ends.keys() == [(TOPIC, 1)]
        content = bytearray(files.content(PATH))
        content[-20] ^= 1
        files.put(PATH, bytes(content))
        assert load_or_create_ends(files, PATH, ()).keys() == []


def test_lost_synced_offsets_file_makes_every_partitions_synced_offset_unknown() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        files = b.stop(clean=False)
    files.remove(PATH)
    ends = load_or_create_ends(files, PATH, [KEY])
    assert ends.get(KEY) == Noted(UNKNOWN_END, 0)
    assert load_or_create_ends(files, PATH, ()).get(KEY) == Noted(UNKNOWN_END, 0), (
        "the next start knows no more"
    )


@pytest.mark.parametrize(
    ("content", "refused", "start_refused"),
    [
        (b"garbage" * 20, FramedFileDamaged, DirectoryRefused),
        (b"RVDE\0\3" + bytes(58), FormatTooNew, DirectoryTooNew),
    ],
)
def test_malformed_synced_offsets_file_is_refused(
    content: bytes, refused: type[Exception], start_refused: type[Exception]
) -> None:
    with broker() as b:
        files = b.stop()
    files.put(PATH, content)
    with pytest.raises(refused):
        load_or_create_ends(files, PATH, ())
    with pytest.raises(start_refused), broker(files=files):
        pass


def test_full_disk_only_delays_the_update_of_the_synced_offsets_file() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        b.files.faults.append(Fault("write", errno.ENOSPC, ENDS_NAME))
        b.commit(batch_of(b"x"))
        assert b.directory.online and b.log.durable_end == 2
        assert load_or_create_ends(b.files, PATH, ()).get(KEY) == Noted(1, 0)
        b.append(batch_of(b"x"), b.open(1))
        b.settle()
        assert load_or_create_ends(b.files, PATH, ()).get(KEY) == Noted(2, 0)
