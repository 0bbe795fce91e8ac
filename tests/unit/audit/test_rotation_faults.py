"""No failure or kill within a rotation looks like tampering, and none hides it."""

import errno
import json
import random
from contextlib import suppress

import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.file_sink import FileRules, FileSink
from rivven.audit.rotated_files import chain_files
from rivven.audit.verify import LOST_LINES, Verifier
from rivven.log.files import OsFiles
from rivven.testing.files import Fault, PowerCut
from tests.unit.audit.trails import USE, empty_disk
from tests.unit.audit.world import LOG
from tests.unit.clock import ManualClock

RULES = FileRules(bytes_max=1500, keep_files_max=2, compress=True)


class Writer:
    """Feeds a sink as its queue does: it retries a line, and records the events that the sink returns."""

    def __init__(self, files, log=LOG, rules=RULES):
        self.sink = FileSink(files, log, ManualClock(1_770_000_000_000), rules)
        opened = self.sink.open()
        self.chain = Chain(opened.head or Head())
        self.waiting = list(opened.events)
        self.stored = self.failures = 0

    def write(self, count):
        self.waiting += [USE] * count
        while self.waiting:
            line = self.chain.append(self.waiting.pop(0), 1_770_000_000_000)
            self.waiting[:0] = self._stored(line)
            self.stored = line.sequence + 1
            with suppress(OSError):
                self.sink.compress_step()

    def _stored(self, line):
        for _ in range(5):
            try:
                return self.sink.write([line], durable=True)
            except OSError:
                self.failures += 1
        raise AssertionError("the sink does not recover")


def verified(files, log=LOG):
    return Verifier(files).verify(chain_files(files, log))


@pytest.mark.medium
@pytest.mark.parametrize("times", [1, 2])
@pytest.mark.parametrize("operation", ["open", "write", "truncate", "rename", "remove", "sync_directory"])
def test_trail_verifies_after_a_failure_at_any_step(operation, times):
    for skip in range(12):
        files = empty_disk()
        writer = Writer(files)
        files.faults.append(Fault(operation, error=errno.ENOSPC, skip=skip, times=times))
        writer.write(20)
        files.faults.clear()
        writer.write(20)
        report = verified(files)
        assert (report.findings, report.head) == ([], writer.chain.head), skip
        assert report.first_sequence > 20, "retention goes on"


def test_failed_write_that_cannot_be_undone_at_once_is_no_change_by_others():
    files = empty_disk()
    writer = Writer(files, rules=FileRules())
    writer.write(1)
    files.faults.append(Fault("write", error=errno.ENOSPC, written=50))
    files.faults.append(Fault("truncate", error=errno.ENOSPC))
    writer.write(2)
    assert (verified(files).findings, verified(files).lines) == ([], 3)


def test_lines_are_taken_while_no_file_can_be_made():
    files = empty_disk()
    writer = Writer(files)
    files.faults.append(Fault("open", error=errno.ENOSPC, times=1000))
    writer.write(20)
    files.faults.clear()
    assert (writer.failures, verified(files).files) == (0, 1)
    writer.write(1)
    assert (verified(files).findings, verified(files).files) == ([], 2)


@pytest.mark.parametrize("operation", ["open", "write", "rename", "sync_directory"])
def test_tampering_is_recorded_although_the_next_write_fails(operation):
    files = empty_disk()
    writer = Writer(files, rules=FileRules())
    writer.write(3)
    files.put(LOG, files.content(LOG)[:-10])
    files.faults.append(Fault(operation, error=errno.ENOSPC))
    writer.write(2)
    assert sum(found.reason.startswith(LOST_LINES) for found in verified(files).findings) == 1


@pytest.mark.medium
@pytest.mark.parametrize("power_cut", [False, True])
def test_trail_verifies_before_and_after_the_start_that_follows_a_kill_at_any_step(power_cut):
    for step in range(70):
        files = empty_disk()
        writer = Writer(files)
        files.cut_power_at = files.operations + 1 + step
        with pytest.raises(PowerCut):
            writer.write(100)
        if power_cut:
            files.crash(random.Random(step))
        else:
            files.restart()
            assert verified(files).findings == [], step
        again = Writer(files)
        assert again.chain.head.next_sequence >= writer.stored, step
        again.write(5)
        assert verified(files).findings == [], step


def linked_log(tmp_path):
    for folder in "audit", "volume":
        (tmp_path / folder).mkdir(exist_ok=True)
    link, target = tmp_path / "audit/audit.log", tmp_path / "volume/node.log"
    link.touch()
    link.rename(target)
    link.symlink_to(target)
    return link, target


def test_rotation_keeps_a_symbolic_link_and_rotates_its_target(tmp_path):
    rules, log = FileRules(bytes_max=900, compress=True), str(tmp_path / "audit/audit.log")
    Writer(OsFiles(), log, rules).write(8)
    earlier = {path.name for path in (tmp_path / "audit").glob("audit.log*")}
    link, target = linked_log(tmp_path)
    Writer(OsFiles(), log, rules).write(12)
    assert link.readlink() == target
    assert {path.name for path in link.parent.glob("audit.log*")} == earlier
    assert json.loads(target.read_bytes().splitlines()[-1])["sequence"] == 19
    assert (verified(OsFiles(), log).findings, verified(OsFiles(), log).lines) == ([], 20)


def test_link_without_a_target_is_accepted_only_within_a_rotation(tmp_path):
    link, target = linked_log(tmp_path)
    Writer(OsFiles(), str(link)).write(2)
    target.rename(f"{target}.{0:020d}")
    with pytest.raises(OSError, match="mount its volume"):
        Writer(OsFiles(), str(link))
    target.with_name("next-node.log").touch()
    assert verified(OsFiles(), str(link)).lines == 2
    Writer(OsFiles(), str(link)).write(1)
    assert link.is_symlink() and verified(OsFiles(), str(link)).lines == 3


@pytest.mark.parametrize("was_linked", [False, True])
@pytest.mark.parametrize("exists", [False, True])
def test_link_that_replaces_the_running_log_is_set_aside_and_not_followed(tmp_path, was_linked, exists):
    log, elsewhere = tmp_path / "audit/audit.log", tmp_path / "elsewhere"
    if was_linked:
        linked_log(tmp_path)
    writer = Writer(OsFiles(), str(log), FileRules())
    writer.write(2)
    elsewhere.mkdir()
    if exists:
        (elsewhere / "other").write_text("not ours")
    log.unlink()
    log.symlink_to(elsewhere / "other")
    writer.write(2)
    assert [path.read_text() for path in elsewhere.iterdir()] == ["not ours"] * exists
    assert not log.is_symlink() and log.read_text().count("file_changed") == 1


@pytest.mark.parametrize("deleted", [False, True])
def test_changed_target_of_a_linked_log_is_made_again(tmp_path, deleted):
    link, target = linked_log(tmp_path)
    writer = Writer(OsFiles(), str(link), FileRules())
    writer.write(2)
    target.write_text("cut")
    if deleted:
        target.unlink()
    writer.write(2)
    assert link.is_symlink() and target.read_text().count("file_changed") == 1
