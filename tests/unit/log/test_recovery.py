"""What a start after a crash believes, cuts and refuses. `tests/simulation/log` does the same at random."""

from __future__ import annotations

import errno
import random

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, open_frame, parse_segment_header
from rivven.log.offline.verify import verify
from rivven.testing.files import CrashFiles, Fault, PowerCut
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.effort import examples, sample
from tests.unit.log.harness import DIRECTORY, NOW, ROOT, batch_of, broker, noted_up_to

SEGMENT = f"{DIRECTORY}/00000000000000000000.log"


def _written(count: int, *, checkpoint_after: int = 0, **config: object) -> CrashFiles:
    """A disk after kill -9 of a broker with `count` batches, the checkpoint taken after so many of them, and
    nothing known of what was synced since."""
    with broker(config=TopicConfig(**config)) as b:  # type: ignore[arg-type]
        for number in range(count):
            b.commit(batch_of(b"%03d" % number * 10, producer_id=3, sequence=number))
            if number + 1 == checkpoint_after:
                b.threads.advance(10)
        return noted_up_to(b.stop(clean=False), checkpoint_after)


def test_log_recovery_keeps_all_synced_records_after_a_kill() -> None:
    files = _written(10)
    with broker(files=files) as b:
        assert len(b.read_all()) == 10
        assert b.log.leader_epoch == 0, "nothing was cut"
        assert not b.directory.was_clean


@pytest.mark.medium
def test_log_recovery_keeps_complete_batches_wherever_the_tail_is_torn() -> None:
    whole = _written(4, checkpoint_after=2)
    content = whole.content(SEGMENT)
    size = len(content) // 4
    assert len(content) == 4 * size
    for length in (*sample(range(2 * size, 3 * size)), *range(3 * size, len(content) + 1)):
        files = _written(4, checkpoint_after=2)
        files.put(SEGMENT, content[:length])
        with broker(files=files) as b:
            expected = length // size
            assert len(b.read_all()) == expected
            torn = length % size
            assert b.log.leader_epoch == (1 if torn else 0)
            cut = [name for name in files.list(DIRECTORY) if name.startswith("cut-")]
            assert len(cut) == (1 if torn else 0)
            if cut:
                assert files.content(f"{DIRECTORY}/{cut[0]}") == content[expected * size : length]
                assert b.directory.truncated_bytes == torn
            again = b.commit(batch_of(b"next", producer_id=3, sequence=expected))[0]
            assert (again.base_offset, again.duplicate) == (expected, False)


def test_log_recovery_refuses_a_segment_that_lacks_any_durable_bytes() -> None:
    whole = _written(3, checkpoint_after=3)
    content = whole.content(SEGMENT)
    for length in range(0, len(content), 7):
        files = _written(3, checkpoint_after=3)
        files.put(SEGMENT, content[:length])
        with broker(files=files) as b:
            assert not b.log.online
            assert b.log.offline_reason is not None and SEGMENT in b.log.offline_reason
            assert files.content(SEGMENT) == content[:length], "nothing is truncated"
            assert b.open(1).online, "other partitions work"


@pytest.mark.parametrize("bit", [0, 3, 7])
def test_a_flipped_bit_below_the_recovery_point_is_refused_with_file_and_position(bit: int) -> None:
    content = _written(4, checkpoint_after=4).content(SEGMENT)
    size = len(content) // 4
    for position in range(size + 16, 2 * size, 5):  # offset and epoch fields are not covered by the CRC
        files = _written(4, checkpoint_after=4)
        damaged = bytearray(content)
        damaged[position] ^= 1 << bit
        files.put(SEGMENT, bytes(damaged))
        with broker(files=files) as b:
            assert not b.log.online
            assert b.log.offline_reason is not None
            assert f"{SEGMENT}, position {size}" in b.log.offline_reason


def test_flipped_bit_above_the_recovery_point_truncates_there_even_if_valid_batches_follow() -> None:
    content = _written(6, checkpoint_after=2).content(SEGMENT)
    size = len(content) // 6
    for position in range(3 * size + 16, 4 * size, 5):
        files = _written(6, checkpoint_after=2)
        damaged = bytearray(content)
        damaged[position] ^= 4
        files.put(SEGMENT, bytes(damaged))
        with broker(files=files) as b:
            assert len(b.read_all()) == 3
            assert b.log.leader_epoch == 1
            assert b.log.epoch_end_offset(0) == (0, 3)
            b.commit(batch_of(b"new", producer_id=3, sequence=3))
            assert b.log.epoch_for_offset(3) == 1
            assert b.log.epoch_end_offset(1) == (1, 4)


def test_log_recovery_truncates_a_valid_batch_with_the_wrong_offset() -> None:
    """What an earlier, cut back write left on the disk is intact by its CRC, but not next in order."""
    files = _written(3, checkpoint_after=1)
    content = bytearray(files.content(SEGMENT))
    size = len(content) // 3
    content[2 * size : 2 * size + 8] = (7).to_bytes(8, "big")
    files.put(SEGMENT, bytes(content))
    with broker(files=files) as b:
        assert len(b.read_all()) == 2
        assert b.log.log_end_offset == 2


def test_log_recovery_sets_aside_the_segments_after_a_truncation() -> None:
    files = _written(8, segment_bytes=300)
    names = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
    assert len(names) >= 3
    second = files.content(f"{DIRECTORY}/{names[1]}")
    files.put(f"{DIRECTORY}/{names[1]}", second[:-1])
    later = [files.content(f"{DIRECTORY}/{name}") for name in names[2:]]
    with broker(files=files, config=TopicConfig(segment_bytes=300)) as b:
        assert b.log.online
        left = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
        assert left == names[:2]
        kept = [
            files.content(f"{DIRECTORY}/{n}") for n in sorted(files.list(DIRECTORY)) if n.startswith("cut-")
        ]
        assert kept[1:] == later[: len(kept) - 1]
        assert b.log.leader_epoch == 1, "once per recovery"
        b.commit(*(batch_of(b"x" * 50) for _ in range(3)))
        assert not verify(files, DIRECTORY).damaged


def test_a_missing_middle_segment_below_the_recovery_point_is_refused() -> None:
    files = _written(8, segment_bytes=300, checkpoint_after=8)
    names = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
    files.remove(f"{DIRECTORY}/{names[-1]}")
    with broker(files=files) as b:
        assert not b.log.online


def test_a_missing_directory_of_a_known_partition_is_refused() -> None:
    files = _written(2, checkpoint_after=2)
    for name in files.list(DIRECTORY):
        files.remove(f"{DIRECTORY}/{name}")
    files.remove_directory(DIRECTORY)
    with broker(files=files) as b:
        assert not b.log.online


def test_bytes_cut_by_log_recovery_are_kept_and_count_as_disk_usage() -> None:
    files = _written(1)
    for _ in range(12):
        with broker(files=files) as b:
            b.commit(batch_of(b"x"))
            b.stop(clean=False)
        files.put(SEGMENT, files.content(SEGMENT) + b"torn")
    cut = [name for name in files.list(DIRECTORY) if name.startswith("cut-")]
    assert len(cut) == 11
    for clean in (True, True, False):
        with broker(files=files) as b:
            assert b.log.disk_bytes - b.log.size_bytes == 12 * len(b"torn")
            b.commit(batch_of(b"x"))
            b.stop(clean=clean)
    with broker(files=files) as b:
        assert b.log.leader_epoch == 12


def test_log_recovery_does_not_trust_pages_that_a_failed_sync_left_in_memory() -> None:
    with broker() as b:
        b.commit(batch_of(b"stored"))
        b.append(batch_of(b"only in memory" * 500))
        b.files.faults.append(Fault("sync", errno.EIO, SEGMENT))
        b.settle()
        assert not b.log.online
        files = b.stop(clean=False)
    with broker(files=files) as b:
        assert len(b.read_all()) == 1


def test_log_recovery_syncs_the_tail_before_it_is_served() -> None:
    with broker(config=TopicConfig(flush_messages=1000)) as b:
        b.append(batch_of(b"written, not synced"))
        files = b.stop(clean=False)
    with broker(files=files) as b:
        assert b.log.acknowledgeable_end == 1
        files = b.stop(clean=False)

    files.crash(random.Random(1))
    with broker(files=files) as b:
        assert len(b.read_all()) == 1


def test_producer_state_survives_a_kill_and_a_clean_stop() -> None:
    files = _written(7, segment_bytes=300)
    for clean in (False, True, True, False):
        with broker(files=files, config=TopicConfig(segment_bytes=300)) as b:
            again = b.append(batch_of(b"006" * 10, producer_id=3, sequence=6))
            assert (again.duplicate, again.base_offset) == (True, 6)
            b.stop(clean=clean)


@pytest.mark.parametrize("damage", [b"", b"garbage", None])
def test_damaged_or_missing_producer_snapshot_is_rebuilt_from_the_batches(damage: bytes | None) -> None:
    files = _written(7, segment_bytes=300)
    for name in files.list(DIRECTORY):
        if name.endswith(".snapshot"):
            if damage is None:
                files.remove(f"{DIRECTORY}/{name}")
            else:
                files.put(f"{DIRECTORY}/{name}", damage)
    with broker(files=files) as b:
        entry = dict(b.log.active_producers())[3]
        assert [sent.base_offset for sent in entry.batches] == [2, 3, 4, 5, 6]


def test_producer_snapshot_beyond_the_log_end_is_discarded() -> None:
    files = _written(4, segment_bytes=150, checkpoint_after=1)
    snapshots = [name for name in files.list(DIRECTORY) if name.endswith(".snapshot")]
    assert max(snapshots) > "00000000000000000001.snapshot"
    names = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
    files.put(f"{DIRECTORY}/{names[1]}", b"")
    with broker(files=files, config=TopicConfig(segment_bytes=150)) as b:
        assert b.log.log_end_offset == 1
        entry = dict(b.log.active_producers())[3]
        assert [sent.base_offset for sent in entry.batches] == [0]


def test_a_clean_stop_makes_the_next_start_read_almost_nothing() -> None:
    with broker(config=TopicConfig(index_interval_bytes=100)) as b:
        b.commit(*(batch_of(b"x" * 50, timestamp=NOW + n) for n in range(20)))
        files = b.stop()
    with broker(files=files) as b:
        assert b.directory.was_clean
        log = b.log
        assert log.loaded is None, "nothing is opened before it is used"
        assert (log.log_end_offset, log.durable_end, log.size_bytes) == (20, 20, len(files.content(SEGMENT)))
        assert len(b.read_all()) == 20
        assert b.run(log.reader.offset_for_timestamp(NOW + 7, 20)) == (7, NOW + 7, 0)
        b.commit(batch_of(b"more"))
        files = b.stop()
    with broker(files=files) as b:
        assert len(b.read_all()) == 21


def test_log_files_that_changed_after_a_clean_stop_are_detected() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        files = b.stop()
    files.put(SEGMENT, files.content(SEGMENT)[:-1])
    with broker(files=files) as b:
        assert b.log.online
        with pytest.raises(Exception, match="offline"):
            b.log.reader.read(0, 100, 1, at_least_one=True)
        assert not b.log.online


@pytest.mark.parametrize("suffix", ["index", "timeindex"])
@pytest.mark.parametrize("damage", [b"", b"\0" * 24, b"\xff" * 24, b"abc"])
def test_log_recovery_never_trusts_an_index_file(suffix: str, damage: bytes) -> None:
    config = TopicConfig(segment_bytes=600, index_interval_bytes=100)
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 50, timestamp=NOW + n) for n in range(20)))
        files = b.stop()
    for name in files.list(DIRECTORY):
        if name.endswith(f".{suffix}"):
            files.put(f"{DIRECTORY}/{name}", damage)
    with broker(files=files, config=config) as b:
        for offset in (0, 7, 13, 19):
            result = b.run(b.log.reader.read_from_disk(offset, 1, 20, at_least_one=True))
            assert result.first_offset == offset
            assert b.run(b.log.reader.offset_for_timestamp(NOW + offset, 20)) == (offset, NOW + offset, 0)


def test_leader_epochs_are_rebuilt_from_the_batches_when_their_file_is_lost() -> None:
    files = _written(3)
    files.put(SEGMENT, files.content(SEGMENT)[:-1])
    with broker(files=files) as b:
        b.commit(batch_of(b"in epoch 1"))
        assert b.log.leader_epoch == 1
        files = b.stop()
    files.put(f"{DIRECTORY}/leader-epochs", b"damaged")
    with broker(files=files) as b:
        assert b.log.leader_epoch == 1
        assert b.log.epoch_end_offset(0) == (0, 2)
        assert b.log.epoch_for_offset(2) == 1


def test_recovered_log_directory_passes_log_verify() -> None:
    files = _written(10, segment_bytes=300)
    with broker(files=files, config=TopicConfig(segment_bytes=300)) as b:
        assert len(b.read_all()) == 10
        b.stop()
    report = verify(files, ROOT)
    assert report.findings == []
    assert (report.partitions, report.batches) == (1, 10)


def test_plausible_but_wrong_index_is_detected_when_used() -> None:
    """Ascending entries that point into the middle of batches, with the last entry right."""
    config = TopicConfig(segment_bytes=3000, index_interval_bytes=200)
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 50, timestamp=NOW + n) for n in range(60)))
        files = b.stop()
    index_path = f"{DIRECTORY}/00000000000000000000.index"
    time_path = f"{DIRECTORY}/00000000000000000000.timeindex"
    index, times = bytearray(files.content(index_path)), bytearray(files.content(time_path))
    for at in range(0, len(index) - 8, 8):
        index[at + 7] += 1
    for at in range(0, len(times) - 12, 12):
        times[at + 7] += 1
    for wrong in ({index_path: index}, {time_path: times}, {index_path: index, time_path: times}):
        for path, content in wrong.items():
            files.put(path, bytes(content))
        with broker(files=files, config=config) as b:
            for offset in range(20):
                found = b.run(b.log.reader.offset_for_timestamp(NOW + offset, 60))
                assert found == (offset, NOW + offset, 0)
                result = b.log.reader.read(offset, 1, 60, at_least_one=True)
                if result is None:
                    result = b.run(b.log.reader.read_from_disk(offset, 1, 60, at_least_one=True))
                assert result.first_offset == offset
            assert b.log.online
            files = b.stop()


@pytest.mark.parametrize("seed", range(examples(4)))
def test_log_recovery_survives_a_power_cut_at_every_step(seed: int) -> None:
    """However often it begins again: what was durable is there, and a cut log is in a later epoch."""
    step = 1
    while True:
        files = _written(8, checkpoint_after=2, segment_bytes=300)
        damaged = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))[1]
        files.put(f"{DIRECTORY}/{damaged}", files.content(f"{DIRECTORY}/{damaged}")[:-3])
        files.operations = 0
        files.cut_power_at = step
        try:
            with broker(files=files, config=TopicConfig(segment_bytes=300)) as b:
                b.open(0)
        except PowerCut:
            files.crash(random.Random(seed))
        else:
            assert step > 10, "every step was reached"
            return
        with broker(files=files, config=TopicConfig(segment_bytes=300)) as b:
            assert b.log.online and b.log.log_end_offset == 5
            assert b.log.leader_epoch >= 1
            assert len(b.read_all()) == 5
        step += 1


def test_discarded_producer_snapshot_does_not_come_back_with_the_next_crash() -> None:
    for seed in range(20):
        files = _written(4, segment_bytes=150, checkpoint_after=1)
        names = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
        files.put(f"{DIRECTORY}/{names[1]}", b"")
        with broker(files=files, config=TopicConfig(segment_bytes=150)) as b:
            assert b.log.log_end_offset == 1
            b.stop(clean=False)
        files.crash(random.Random(seed))
        snapshots = [name for name in files.list(DIRECTORY) if name.endswith(".snapshot")]
        assert all(name <= "00000000000000000001.snapshot" for name in snapshots)


@pytest.mark.parametrize("syncfs", [True, False])
def test_records_accepted_by_log_recovery_survive_the_next_power_cut(syncfs: bool) -> None:
    """Bytes and the names of new segments were only in memory when the process was killed."""
    for seed in range(20):
        config = TopicConfig(segment_bytes=150, flush_messages=1000)
        files = CrashFiles()
        files.syncfs = syncfs
        with broker(files=files, config=config) as b:
            for _ in range(4):
                b.append(batch_of(b"x" * 50))
            b.stop(clean=False)
        with broker(files=files, config=config) as b:
            assert b.log.acknowledgeable_end == 4
            b.stop(clean=False)
        files.crash(random.Random(seed))
        with broker(files=files, config=config) as b:
            assert len(b.read_all()) == 4


def test_offline_partition_keeps_a_stop_from_being_marked_clean() -> None:
    files = _written(3, checkpoint_after=3)
    content = files.content(SEGMENT)
    files.put(SEGMENT, content[:-1])
    for _ in range(2):
        with broker(files=files) as b:
            assert not b.log.online and not b.directory.was_clean
            b.stop()
    files.put(SEGMENT, content)
    with broker(files=files) as b:
        assert len(b.read_all()) == 3, "once it is repaired it is served again"


def test_log_recovery_truncates_nothing_without_disk_space_to_keep_the_cut_bytes() -> None:
    files = _written(6, checkpoint_after=2)
    content = bytearray(files.content(SEGMENT))
    content[-5] ^= 1
    files.put(SEGMENT, bytes(content))
    files.faults.append(Fault("write", errno.ENOSPC, "cut-", times=99))
    with broker(files=files) as b:
        assert not b.log.online and "No space left" in str(b.log.offline_reason)
        assert files.content(SEGMENT) == bytes(content)
        assert not [name for name in files.list(DIRECTORY) if name.startswith("cut-")]
        b.stop(clean=False)
    with broker(files=files) as b:
        assert b.log.online and len(b.read_all()) == 5, "with room it goes on"


def test_a_disk_without_room_for_indexes_takes_no_log_offline() -> None:
    files = _written(8, segment_bytes=300)
    files.faults.append(Fault("write", errno.ENOSPC, "index", times=99, written=3))
    with broker(files=files) as b:
        assert b.log.online and len(b.read_all()) == 8
        assert not [name for name in files.list(DIRECTORY) if name.endswith("index")]
        b.stop(clean=False)
    with broker(files=files) as b:
        assert len(b.read_all()) == 8


def test_bytes_cut_from_an_encrypted_segment_can_be_decrypted_later() -> None:
    keys, config = StaticSegmentKeys(), TopicConfig(encryption_enabled=True)
    with broker(config=config, keys=keys) as b:
        b.commit(*(batch_of(b"%03d" % number) for number in range(5)))
        files = noted_up_to(b.stop(clean=False), 2)
    content = files.content(SEGMENT)
    frame = (len(content) - SEGMENT_HEADER_BYTES) // 5
    damaged = bytearray(content)
    damaged[SEGMENT_HEADER_BYTES + 3 * frame - 1] ^= 1
    files.put(SEGMENT, bytes(damaged))
    with broker(files=files, config=config, keys=keys) as b:
        assert len(b.read_all()) == 2
    [cut] = [name for name in files.list(DIRECTORY) if name.startswith("cut-")]
    kept, position = files.content(f"{DIRECTORY}/{cut}"), int(cut.removesuffix(".bin").split("-")[3])
    header = parse_segment_header(kept)
    assert header is not None
    last = memoryview(kept)[-frame:]
    place = position + len(kept) - SEGMENT_HEADER_BYTES - frame
    assert b"004" in b"".join(open_frame(keys.sealer(header), header, place, last))


def test_empty_segment_left_by_a_failed_roll_loses_no_records() -> None:
    """An empty file in the middle of what the segment before it holds by now."""
    files = _written(8, segment_bytes=1000, checkpoint_after=8)
    files.put(f"{DIRECTORY}/{3:020d}.log", b"")
    with broker(files=files, config=TopicConfig(segment_bytes=1000)) as b:
        assert len(b.read_all()) == 8
