"""After a power failure, one more thing is wrong at the first start. It is then put right.

That start may refuse, but it must not cost an acknowledged record, and must notice a damaged end.
"""

from __future__ import annotations

import errno
from collections import Counter

import pytest

from rivven.errors import StorageFailed
from rivven.log import wal, wal_inspection
from rivven.log.checkpoint import ENDS_NAME
from rivven.log.directory import LogDirectory
from rivven.log.identity import DirectoryRefused
from rivven.log.wal_format import WAL_NAMES, padded
from rivven.log.wal_inspection import WalInspection, inspect_wal
from rivven.log.wal_segment_check import Targets
from rivven.testing.threads import StepThreads
from tests.seeds import seeds
from tests.simulation.log.sharing import Sharing
from tests.simulation.log.wal_rules import with_wal
from tests.simulation.log.world import ROOT

SEEDS = seeds(40)
SEEDS_PER_TEST = 20
PARTITIONS = f"{ROOT}/partitions"
ENDS = f"{ROOT}/{ENDS_NAME}"
WAL_PATHS = [f"{ROOT}/{name}" for name in WAL_NAMES]


class Mishaps(Sharing):
    def __init__(self, seed: int, refused: Counter) -> None:
        super().__init__(seed)
        self.refused = refused
        self.backups: list[dict[str, bytes]] = []
        self.quiet = False
        """Whether the last frame was synced a second before the crash."""

    def step(self) -> None:
        super().step()
        if self.random.random() < 0.1:
            self.backups.append(self.copy_of(*WAL_PATHS))

    def copy_of(self, *paths: str) -> dict[str, bytes]:
        return {path: self.files.content(path) for path in paths if self.files.exists(path)}

    def crash(self) -> None:
        self.quiet = False
        if self.files.powered and self.directory.online and not self.offline and self.random.random() < 0.7:
            self.write_and_rest()
        super().crash()

    def write_and_rest(self) -> None:
        self.files.faults.clear()
        self.files.cut_power_at = None
        self.want_wal()
        for _ in range(4):
            self.backups.append(self.copy_of(*WAL_PATHS))
            self.append_to_many()
            self.threads.run_until_idle()
        self.threads.advance(1)
        self.quiet = self.directory.online

    def starts(self) -> bool:
        try:
            LogDirectory.open(ROOT, self.files, StepThreads(self.random), self.clock, node_id=1)
        except DirectoryRefused:
            return False
        finally:
            self.files.restart()
        return True

    def mishap(self) -> None:
        frames = (inspect_wal(self.files, ROOT) or WalInspection()).frames
        if not frames:
            return
        mishaps = [self.unreadable_folder, self.missing_folder, self.older_ends]
        if self.quiet:
            mishaps += [self.damaged_end, self.older_log] * 2
        mishap = self.random.choice(mishaps)
        self.refused[mishap.__name__] += not mishap(frames)

    def any_folder(self) -> str:
        names = [name for name in self.files.list(PARTITIONS) if not name.endswith(".deleted")]
        return self.random.choice([PARTITIONS, *(f"{PARTITIONS}/{name}" for name in names)])

    def unreadable_folder(self, _frames) -> bool:
        self.files.unreadable[self.any_folder()] = self.random.choice((errno.EACCES, errno.EIO))
        started = self.starts()
        self.files.unreadable.clear()
        return started

    def missing_folder(self, _frames) -> bool:
        folder = self.any_folder()
        parent, name = self.files._parent(folder)
        away = parent.entries.pop(name)
        if folder == PARTITIONS:
            self.files.make_directory(folder)  # The mount point.
            self.files.sync_directory(ROOT)  # Or the next crash could put it over the real folder.
        started = self.starts()
        parent.entries[name] = parent.stable[name] = away
        return started

    def older_ends(self, _frames) -> bool:
        return self.starts_with({ENDS: b"RVDE\0\1".ljust(64, b"\0")})

    def damaged_end(self, frames) -> bool:
        harmed = {path: bytearray(content) for path, content in self.copy_of(*WAL_PATHS).items()}
        for frame in frames[-self.random.randint(1, 3) :]:
            if self.random.random() < 0.5:
                harmed[frame.path][frame.position + self.random.randrange(frame.size)] ^= 1
            else:
                harmed[frame.path][frame.position : frame.position + padded(frame.size)] = bytes(
                    padded(frame.size)
                )
        assert not self.starts_with(harmed), "a damaged end went unnoticed"
        return False

    def older_log(self, frames) -> bool:
        last = frames[-1]
        newest = self.files.content(last.path)[last.position : last.position + last.size]
        older = [each for each in self.backups if last.path in each and newest not in each[last.path]]
        if not older:
            return True
        backup = self.random.choice(older)
        assert not self.starts_with({path: backup[path] for path in WAL_PATHS if path in backup}), (
            "an older log was taken"
        )
        return False

    def starts_with(self, wrong: dict[str, bytes]) -> bool:
        """Start with these contents. If that is refused, the operator puts the right ones back."""
        right = self.copy_of(*wrong)
        for path, content in wrong.items():
            self.files.put(path, bytes(content))
        if self.starts():
            self.acknowledged.clear()
            return True
        for path, content in right.items():
            self.files.put(path, content)
        return False


def simulate(numbers: range) -> Counter:
    refused = Counter()
    for seed in numbers:
        world = Mishaps(seed, refused)
        world.go_through(4, world.live, world.mishap)
    return refused


@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow
def test_extra_fault_at_the_start_after_a_power_failure_loses_no_acknowledged_record(
    first: int, monkeypatch
) -> None:
    with_wal(monkeypatch)
    refused = simulate(range(first, first + SEEDS_PER_TEST))
    assert refused.total() and (first or len(+refused) == 5), refused


def _leftovers_unless_named(files, root):
    named = wal_inspection._required_wal(files, root) is not None
    return inspect_wal(files, root) if named else WalInspection()


LOST = "is offline|was durable|an acknowledged batch is missing|is gone or changed|a loss would go unnoticed"
RULES = {
    "a missing segment needs a proof": (
        wal_inspection,
        "check_targets",
        lambda *_: Targets([], [], []),
        LOST,
    ),
    "frames are no leftovers": (wal_inspection, "inspect_wal", _leftovers_unless_named, LOST),
    "the witness is saved": (wal, "_save_if_possible", lambda _: None, "unnoticed|an older log was taken"),
    "the frames must reach the witness": (
        wal_inspection,
        "_check_no_frame_missing",
        lambda *_: None,
        "unnoticed|an older log",
    ),
}


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.slow
def test_wal_start_fault_simulation_detects_each_disabled_safety_rule(rule: str, monkeypatch) -> None:
    with_wal(monkeypatch)
    *replacement, harm = RULES[rule]
    monkeypatch.setattr(*replacement)
    with pytest.raises((AssertionError, StorageFailed), match=harm):
        simulate(range(300))
