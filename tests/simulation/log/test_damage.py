"""Random work, a crash, then damage anywhere: flipped bits, shorter or missing segments, lost small files.

Whatever the note of durable ends covers is served unchanged, or its partition is offline and names the place.
And nothing whole ever goes: what is cut stays beside the log.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

from rivven.errors import RivvenError
from rivven.log.byte_source import FileSource
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME, load_or_create_ends
from rivven.log.encryption.sealing import SEGMENT_MAGIC
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment_scan import next_intact_batch
from rivven.log.store import LogStore
from rivven.testing.files import CrashFiles
from tests.seeds import seeds
from tests.simulation.log.world import ROOT, TOPIC, World

SEEDS = seeds(50)
SEEDS_PER_TEST = 50


def _work(world: World) -> None:
    """A life that ends with power loss or kill -9, whole segments behind it."""
    world.open()
    for _ in range(world.random.randint(20, 80)):
        world.random.choices(
            (world.append, world.step, world.let_time_pass, world.delete_records, world.change_keys),
            (60, 30, 4, 2, 2),
        )[0]()
    world.crash()


def _whole_batches(files: CrashFiles, directory: str) -> dict[int, set[bytes]]:
    """Every batch that can be read in any file of a partition, by its offset: kept files count as well."""
    found: dict[int, set[bytes]] = {}
    for name in files.list(directory):
        if not name.endswith((".log", ".bin")):
            continue
        file = files.open(f"{directory}/{name}", "read")
        sealed = file.read(4, 0) == SEGMENT_MAGIC
        position, size = 0, file.size()
        while (batch := next_intact_batch(FileSource(file), position, size, 0, sealed=sealed)) is not None:
            position, header = batch
            length = header.size_bytes + (48 if sealed else 0)
            found.setdefault(header.base_offset, set()).add(file.read(length, position))
            position += length
    return found


def _damage(world: World, directory: str) -> str:
    """Do one thing to one partition; what was done."""
    random, files = world.random, world.files
    segments = [name for name in sorted(files.list(directory)) if name.endswith(".log")]
    segments = [name for name in segments if files.size(f"{directory}/{name}")]
    if not segments:
        return "nothing"
    path = f"{directory}/{random.choice(segments)}"
    content = bytearray(files.content(path))
    at = random.randrange(len(content))
    kind = random.choice(("flip", "flip", "zeros", "shorter", "missing"))
    if kind == "missing":
        files.remove(path)
        files.sync_directory(directory)
        return f"{path} is missing"
    if kind == "flip":
        content[at] ^= 1 << random.randrange(8)
    elif kind == "zeros":
        content[at : at + 512] = bytes(len(content[at : at + 512]))
    else:
        del content[at:]
    files.put(path, bytes(content))
    return f"{path}: {kind} at {at}"


def simulate(seed: int) -> tuple[bool, bool]:
    """(whether a partition was refused, whether one was served after damage)"""
    world = World(seed, partitions=1)
    try:
        _work(world)
        files, ledger = world.files, world.ledgers[0]
        directory = f"{ROOT}/partitions/{TOPIC}-0"
        for name in (CHECKPOINT_NAME, ENDS_NAME):
            if world.random.random() < 0.15 and files.exists(f"{ROOT}/{name}"):
                files.remove(f"{ROOT}/{name}")
        noted = load_or_create_ends(files, f"{ROOT}/{ENDS_NAME}", [(TOPIC, 0)]).get((TOPIC, 0))
        durable = 0 if noted is None else noted.durable_end
        done = _damage(world, directory) if files.exists(directory) else "nothing"
        before = _whole_batches(files, directory) if files.exists(directory) else {}
        log = _open(world)
        if log.online:
            world.check_in_background(log)
        after = _whole_batches(files, directory)
        start = max(log.log_start_offset, ledger.start_promised)
        for base, contents in before.items():
            gone = contents - after.get(base, set())
            assert not gone or base < start, f"{done}: the whole batch at {base} is gone"
        if not log.online:
            assert directory in str(log.offline_reason), log.offline_reason
            return True, False
        served = _served(world, log)
        for base, content in ledger.promised.items():
            # Where the note is lost as well, what is whole has to do.
            if base >= start and (base < durable if durable >= 0 else base in before):
                assert served.get(base) == content, f"{done}: the durable batch at {base} is not served"
        return False, done != "nothing"
    except BaseException:
        print(f"seed {seed}")
        raise
    finally:
        world.close()


def _open(world: World) -> PartitionLog:
    """Start without comparing anything: the damage is to be found, not asserted away."""
    check = world._check
    world._check = lambda *_: None  # type: ignore[method-assign]
    try:
        world.open()
    finally:
        world._check = check  # type: ignore[method-assign]
    return world.logs[0]


def _served(world: World, log: PartitionLog) -> dict[int, bytes]:
    try:
        return world.contents(log)
    except RivvenError as error:
        raise AssertionError(f"online and not readable: {error}") from error


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_random_log_damage_is_either_reported_or_harmless(first: int) -> None:
    outcomes = [simulate(seed) for seed in range(first, min(first + SEEDS_PER_TEST, SEEDS.stop))]
    if len(SEEDS) > 1:  # One seed alone cannot meet every case.
        assert any(refused for refused, _ in outcomes) and any(served for _, served in outcomes)


def test_flipped_leader_epoch_in_a_log_is_reported() -> None:
    assert simulate(3115) == (True, False)


def _without_note(plan_of: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, **more: dataclasses.replace(plan_of(*args, **more), durable_end=0)


@pytest.mark.parametrize("rule", ["durable ends", "gaps"])
def test_log_damage_simulation_detects_each_disabled_safety_rule(
    rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A simulation that passes whatever the code does would prove nothing."""
    if rule == "durable ends":
        harm = "the durable batch at .* is not served"
        monkeypatch.setattr(LogStore, "open_plan", _without_note(LogStore.open_plan))
    else:
        harm = "offsets are missing"
        monkeypatch.setattr(PartitionNotes, "allows_gap_between", lambda *_: True)
    with pytest.raises(AssertionError, match=harm):
        for seed in range(300):
            simulate(seed)
