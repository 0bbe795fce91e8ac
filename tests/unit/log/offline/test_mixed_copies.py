"""A directory that mixes copies of different moments, and damage: the start, verify and repair must agree."""

from __future__ import annotations

import dataclasses
import random

import pytest

from rivven.errors import StorageFailed
from rivven.log import partition_notes
from rivven.log.compaction.swap import PreparedSegment, cleaned_path, swap_path
from rivven.log.identity import IDENTITY_NAME
from rivven.log.offline.repair import Repair
from rivven.log.offline.verify import verify
from rivven.log.partition_notes import PartitionNotes
from rivven.log.retention import delete_records_before
from rivven.log.truncated_data import cut_file_names
from rivven.records.batch import parse_header
from rivven.testing.files import CrashFiles
from tests.effort import examples
from tests.unit.log.compaction.cleaned import CONFIG
from tests.unit.log.harness import DIRECTORY, ROOT, Broker, batch_of, broker
from tests.unit.log.offline.repairing import offsets_in, repaired, segments

Copy = dict[str, bytes]


def fill(b: Broker, batches: int) -> None:
    for _ in range(batches):
        b.commit(batch_of(b"x" * 50))
    b.threads.advance(10)


def prepare(b: Broker, first: int, count: int, keep) -> tuple[list[int], PreparedSegment]:
    """A rewrite of `count` closed segments that has the batches whose offsets `keep` accepts."""
    old = b.log.closed_segments()[first : first + count]
    base, end = old[0].base_offset, old[-1].end_offset
    offsets = ((parse_header(batch).base_offset, batch) for batch in b.read_all())
    content = b"".join(batch for offset, batch in offsets if base <= offset < end and keep(offset))
    path = cleaned_path(DIRECTORY, base, "ab")
    b.files.put(path, content)
    return [segment.base_offset for segment in old], PreparedSegment(base, end, len(content), -1, path)


def compact(b: Broker, first: int, count: int, keep) -> None:
    assert b.run(b.log.replace_segments(*prepare(b, first, count, keep)))


def copy_of(files: CrashFiles) -> Copy:
    return {name: files.content(f"{DIRECTORY}/{name}") for name in files.list(DIRECTORY)}


def add_leftovers(files: CrashFiles, earlier: Copy) -> None:
    """What copying the present over `earlier` gives, if the copy deletes nothing."""
    for name in earlier.keys() - set(files.list(DIRECTORY)):
        files.put(f"{DIRECTORY}/{name}", earlier[name])


def served(files: CrashFiles) -> list[int] | None:
    """The offsets that a start serves, or None if it refuses the partition or a read."""
    with broker(files=files, config=CONFIG) as b:
        try:
            b.log.usable()
            return offsets_in(b)
        except StorageFailed:
            return None


def compacted_after_a_copy(keep, *, clean: bool = False) -> tuple[CrashFiles, list[int]]:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        earlier = copy_of(b.files)
        compact(b, 0, 3, keep)
        right = offsets_in(b)
        files = b.stop(clean=clean)
    add_leftovers(files, earlier)
    return files, right


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("kept", [(), (0, 1), (1, 5)], ids=["empty", "like the old file", "overlapping"])
def test_start_refuses_replaced_segments_and_serves_the_log_after_a_repair(kept, clean) -> None:
    files, right = compacted_after_a_copy(kept.__contains__, clean=clean)
    leftovers = segments(files)[1:3]
    assert [finding.path for finding in verify(files, ROOT).findings if finding.damage] == leftovers
    assert served(files) is None
    assert [loss.path for loss in repaired(files)] == leftovers
    assert len(cut_file_names(files.list(DIRECTORY))) == 2, "their bytes are kept"
    assert not verify(files, ROOT).damaged
    assert served(files) == right


def test_replaced_segment_below_the_log_start_does_not_delete_its_replacement() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        earlier = copy_of(b.files)
        compact(b, 0, 3, lambda offset: offset == 5)
        b.run(delete_records_before(b.log, 3))
        files = b.stop()
    add_leftovers(files, earlier)
    assert served(files) is None
    repaired(files)
    assert served(files) == [5, 6, 7, 8]


def test_overlap_shows_a_replaced_segment_in_notes_that_confirm_nothing() -> None:
    files, right = compacted_after_a_copy(lambda offset: offset in (1, 3))
    notes = partition_notes.load(files, DIRECTORY)
    partition_notes.save(files, DIRECTORY, dataclasses.replace(notes, confirmed={}))
    assert served(files) is None
    assert len(repaired(files)) == 2
    assert served(files) == right


def test_segments_of_a_rewrite_that_never_took_effect_are_served() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        compact(b, 0, 2, lambda offset: offset == 1)
        right = offsets_in(b)
        old, prepared = prepare(b, 0, 3, lambda offset: False)
        loaded = b.log.usable()
        b.run(b.log.change_notes(loaded, loaded.notes.with_compacted_range(0, prepared.end_offset, old)))
        files = b.stop(clean=False)
    assert not verify(files, ROOT).damaged
    assert served(files) == served(files) == right


def test_swap_file_of_an_earlier_copy_does_not_overwrite_a_later_rewrite() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        compact(b, 0, 2, lambda offset: offset == 1)
        earlier = b.files.content(segments(b.files)[0])
        compact(b, 0, 2, lambda offset: offset == 5)
        right = offsets_in(b)
        files = b.stop(clean=False)
    files.put(swap_path(DIRECTORY, 0, 4), earlier)
    assert not verify(files, ROOT).damaged
    assert served(files) == right


def test_truncation_ends_the_confirmation_beyond_the_active_segment() -> None:
    notes = PartitionNotes(reaches={0: 10, 10: 20}).confirmed_by([0, 10, 20])
    assert partition_notes.decode("", partition_notes.encode(notes)) == notes
    assert notes.confirmed == {0: 10, 10: 20}
    assert notes.ending_at(10, 15).confirmed == {0: 10}
    assert notes.ending_at(7, 7).confirmed == {0: 7}


def test_torn_tail_that_was_never_synced_is_no_damage_for_any_of_the_three() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        files = b.stop(clean=False)
    last = segments(files)[-1]
    files.put(last, files.content(last) + bytes(batch_of(b"torn"))[:40])
    report = verify(files, ROOT)
    assert not report.damaged and any("a start cuts" in finding.reason for finding in report.findings)
    assert repaired(files) == []
    assert served(files) == list(range(9))


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("base", [3, 7, 30], ids=["in a closed segment", "in the last", "beyond the end"])
def test_stray_empty_segment_that_verify_accepts_hides_no_record_and_takes_none(base, clean) -> None:
    with broker(config=CONFIG) as b:
        fill(b, 8)
        files = b.stop(clean=clean)
    files.put(f"{DIRECTORY}/{base:020d}.log", b"")
    assert not verify(files, ROOT).damaged
    with broker(files=files, config=CONFIG) as b:
        fill(b, 3)
        assert offsets_in(b) == list(range(11))
        files = b.stop(clean=False)
    assert served(files) == list(range(11))


def test_bytes_after_the_last_batch_are_damage_after_a_clean_shutdown_also_for_one_file() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        files = b.stop(clean=True)
    last = segments(files)[-1]
    files.put(last, files.content(last) + b"x" * 30)
    for path in (ROOT, last):
        report = verify(files, path)
        assert report.damaged and not any("a start cuts" in each.reason for each in report.findings)
    assert served(files) is None


def test_verify_finds_a_lost_last_segment_although_the_identity_file_is_lost_too() -> None:
    with broker(config=CONFIG) as b:
        fill(b, 9)
        files = b.stop(clean=True)
    files.remove(segments(files)[-1])
    files.remove(f"{ROOT}/{IDENTITY_NAME}")
    assert verify(files, ROOT).damaged


def random_history(random_: random.Random) -> tuple[CrashFiles, list[int]]:
    """Appends, compacts and deletes, with copies on the way. Returns the mix, and the offsets of the end."""
    copies = []
    with broker(config=CONFIG) as b:
        fill(b, 7)
        for _ in range(random_.randint(1, 6)):
            if random_.random() < 0.5:
                copies.append(copy_of(b.files))
            fill(b, random_.randint(0, 4))
            closed = len(b.log.closed_segments())
            if random_.random() < 0.15:
                b.run(delete_records_before(b.log, min(b.log.log_start_offset + 3, b.log.log_end_offset - 1)))
            elif closed:
                share = random_.choice((0, 0.3, 1))
                kept = {offset for offset in range(b.log.log_end_offset) if random_.random() < share}
                compact(b, random_.randrange(closed), random_.randint(1, 4), kept.__contains__)
        right = offsets_in(b)
        files = b.stop(clean=random_.random() < 0.5)
    for earlier in reversed(copies):
        add_leftovers(files, earlier)
    return files, right


def damage(random_: random.Random, files: CrashFiles) -> None:
    path = random_.choice(segments(files))
    content = files.content(path)
    kind = random_.choice(("flip", "shorter", "longer", "gone", "empty file"))
    if kind == "gone":
        files.remove(path)
    elif kind == "longer":
        files.put(path, content + random_.randbytes(30))
    elif kind == "empty file":
        other = f"{DIRECTORY}/{random_.randrange(40):020d}.log"
        if not files.exists(other):
            files.put(other, b"")
    elif content:
        at = random_.randrange(len(content))
        rest = b"" if kind == "shorter" else bytes([content[at] ^ 4]) + content[at + 1 :]
        files.put(path, content[:at] + rest)


def random_mix(seed: int, damaged: bool) -> tuple[CrashFiles, list[int]]:
    random_ = random.Random(seed)
    files, right = random_history(random_)
    if damaged:
        damage(random_, files)
    return files, right


@pytest.mark.medium
@pytest.mark.parametrize("damaged", [False, True])
def test_start_verify_and_repair_agree_on_random_mixes(damaged: bool) -> None:
    for seed in range(examples(100)):
        files, right = random_mix(seed, damaged)
        reported = verify(files, ROOT).damaged
        with Repair(files, ROOT) as repair:
            assert bool(repair.losses(None) or repair.to_recover) == reported, seed
            assert not repair.still_refused, (seed, repair.still_refused)
            repair.declare_lost()
        assert not verify(files, ROOT).damaged, seed
        after_repair = served(files)
        assert after_repair is not None, seed
        if not damaged:
            assert after_repair == right, seed
        if not reported:
            assert served(random_mix(seed, damaged)[0]) == after_repair, seed
        elif not damaged:
            assert served(random_mix(seed, damaged)[0]) is None, seed
