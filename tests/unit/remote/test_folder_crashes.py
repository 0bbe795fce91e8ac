"""A backup folder on the file system that loses unsynced pages, interrupted at every step of its calls."""

import errno
import random
from contextlib import suppress
from itertools import count

import pytest

from rivven.remote.bucket import BucketError, Missing, NoVerdict
from rivven.remote.folder import objects
from rivven.remote.folder.errors import FolderDenied, FolderFull, FolderReadOnly, NoFolder
from rivven.remote.folder.objects import MARKER, WORK, read_marker
from rivven.remote.folder.preparation import write_marker
from rivven.testing.files import CrashFiles, Fault, PowerCut
from rivven.testing.folder import CrashFolderBucket, CrashFolderFiles, prepare_crash_folder

CHANGES = [
    {"fence": b"token"},
    {"a/0/piece": b"to be erased" * 400},
    {"a/0/head": b"first head"},
    {"a/1/piece": b"alone in its directory"},
    {"a/0/head": b"second head"},
    {"a/0/piece": None, "a/1/piece": None},
    {"a/0/head": None},
    {"a/0/head": b"third head"},
]
"""Each is one call: a write, or the deletion of the keys with None."""
KEYS = sorted({key for change in CHANGES for key in change})
OUTCOMES = 3
"""How many ways of losing unsynced data are tried for each interruption."""


def new_folder(capacity_bytes=1 << 40):
    files = CrashFiles(capacity_bytes)
    prepare_crash_folder(files)
    return files, CrashFolderBucket(files)


async def apply(bucket, change):
    [(key, content), *_] = change.items()
    await (bucket.delete(list(change)) if content is None else bucket.put(key, content))


async def by_listing(bucket):
    return {each.key: each.size for each in await bucket.list("")}


async def by_reading(bucket):
    found = {}
    for key in KEYS:
        with suppress(Missing):
            found[key] = (await bucket.get(key)).data
    return found


def stored(files, directory=""):
    """The content of all files that have any, apart from the marker."""
    folder, found = CrashFolderFiles(files, "/backup"), {}
    for path in (directory + name for name in folder.list(directory)):
        if folder.describe(path).is_directory:
            found |= stored(files, f"{path}/")
        elif path != MARKER and (content := files.content(f"/backup/{path}")):
            found[path] = content
    return found


async def interrupted(step):
    """Returns the files, what was acknowledged, and the change that was cut short at `step`, if any."""
    files, bucket = new_folder()
    files.cut_power_at = files.operations + step
    acknowledged = {}
    for change in CHANGES:
        try:
            await apply(bucket, change)
        except PowerCut:
            return files, acknowledged, change
        acknowledged |= change
    return files, acknowledged, None


async def after_a_power_loss(files, acknowledged, change, chance):
    files.crash(chance)
    bucket = CrashFolderBucket(files, seed=1)
    found = await by_reading(bucket)
    for key in KEYS:
        assert found.get(key) in (acknowledged.get(key), (acknowledged | change).get(key)), (
            "atomic and synced"
        )
    assert await by_listing(bucket) == {key: len(content) for key, content in found.items()}


def after_a_kill_and(look):
    async def check(files, _acknowledged, _change, chance):
        files.restart()
        seen = await look(CrashFolderBucket(files, seed=1))
        files.crash(chance)
        assert await look(CrashFolderBucket(files, seed=2)) == seen, "what was seen is durable"

    return check


async def after_a_kill_and_a_deletion(files, _acknowledged, _change, chance):
    files.restart()
    await CrashFolderBucket(files, seed=1).delete(KEYS)
    files.crash(chance)
    assert stored(files) == {}, "nothing is left"


async def after_a_kill_and_a_write(files, _acknowledged, _change, chance):
    files.restart()
    await CrashFolderBucket(files, seed=1).put("owner", b"next")
    files.crash(chance)
    assert [path for path in stored(files) if path.startswith(WORK)] == [], "nothing is left"


CHECKS = {
    "power loss": after_a_power_loss,
    "read": after_a_kill_and(by_reading),
    "listing": after_a_kill_and(by_listing),
    "deletion": after_a_kill_and_a_deletion,
    "write": after_a_kill_and_a_write,
}


async def check_every_step(check):
    for step in count(1):
        for outcome in range(OUTCOMES):
            files, acknowledged, change = await interrupted(step)
            await CHECKS[check](files, acknowledged, change or {}, random.Random(step * OUTCOMES + outcome))
        if change is None:
            break
    return step


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS)
async def test_folder_keeps_its_promises_after_an_interruption_at_any_step(check):
    assert await check_every_step(check) > 5 * len(CHANGES)


def without_syncs_of(unwanted):
    def switch_off(monkeypatch):
        sync = objects._sync

        def fewer(files, directories, pulse):
            sync(files, [each for each in directories if not unwanted(each, directories)], pulse)

        monkeypatch.setattr(objects, "_sync", fewer)

    return switch_off


def without_syncs_of_drafts(monkeypatch):
    def sync_only_the_marker(file):
        if file._path.endswith("marker"):
            file._node.sync()

    monkeypatch.setattr("rivven.testing.files._CrashFile.sync", sync_only_the_marker)


def without_removing_drafts(monkeypatch):
    monkeypatch.setattr(objects, "_is_abandoned", lambda files, draft: False)


RULES = {
    "drafts are synced": (without_syncs_of_drafts, "power loss", "atomic and synced"),
    "all directories above are synced": (
        without_syncs_of(lambda each, _: each == "a"),
        "power loss",
        "atomic",
    ),
    "reads sync": (without_syncs_of(lambda _, together: WORK not in together), "read", "what was seen"),
    "listings sync": (without_syncs_of(lambda _, together: WORK not in together), "listing", "what was seen"),
    "the drafts' directory is synced": (
        without_syncs_of(lambda each, _: each == WORK),
        "write",
        "nothing is",
    ),
    "abandoned drafts are removed": (without_removing_drafts, "deletion", "nothing is left"),
}


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
async def test_check_fails_without_a_rule(rule, monkeypatch):
    switch_off, check, complaint = RULES[rule]
    switch_off(monkeypatch)
    with pytest.raises(AssertionError, match=complaint):
        await check_every_step(check)


def test_interrupted_preparation_leaves_a_whole_marker_or_none_and_can_be_repeated():
    for step in count(1):
        files = CrashFiles()
        files.make_directory("/backup")
        files.sync_directory("/")
        folder = CrashFolderFiles(files, "/backup")
        files.cut_power_at = files.operations + step
        with suppress(PowerCut):
            write_marker(folder, "first")
        has_finished = files.powered
        files.crash(random.Random(step))
        if not has_finished and not files.exists(f"/backup/{MARKER}"):
            write_marker(folder, "first")
        assert read_marker(folder) == "first"
        if has_finished:
            break


CALLS = {
    "get": lambda bucket: bucket.get("a/0/head"),
    "list": lambda bucket: bucket.list(""),
    "folders": lambda bucket: bucket.folders("a/"),
    "holds": lambda bucket: bucket.holds("a/"),
    "put": lambda bucket: bucket.put("a/0/head", b"new"),
    "delete": lambda bucket: bucket.delete(["a/0/head"]),
}


@pytest.mark.parametrize("call", CALLS)
async def test_folder_that_vanishes_during_a_call_gives_no_answer_about_objects(call):
    for step in count(1):
        files, bucket = new_folder()
        await bucket.put("a/0/head", b"old")
        steps = count(1)

        def vanish(files=files, steps=steps, step=step):
            if next(steps) == step:
                files.rename("/backup", "/unmounted")
                files.make_directory("/backup")

        bucket.pulse = vanish
        try:
            await CALLS[call](bucket)
        except NoFolder, NoVerdict:
            assert not stored(files)
        else:
            assert step > 1 and not files.exists("/unmounted")
            break


@pytest.mark.parametrize(
    ("operation", "code", "kind"),
    [
        ("write", errno.ENOSPC, FolderFull),
        ("sync", errno.EDQUOT, FolderFull),
        ("sync", errno.EIO, NoVerdict),
        ("rename", errno.EROFS, FolderReadOnly),
        ("rename", errno.EACCES, FolderDenied),
        ("rename", errno.ESTALE, NoFolder),
    ],
)
async def test_failed_write_names_its_fault_and_leaves_the_old_object_and_no_draft(operation, code, kind):
    files, bucket = new_folder()
    await bucket.put("head", b"old")
    files.faults.append(Fault(operation, code))
    with pytest.raises(BucketError) as failed:
        await bucket.put("head", b"new")
    assert type(failed.value) is kind
    assert stored(files) == {"head": b"old"}


async def test_failure_after_the_rename_is_no_refusal():
    files, bucket = new_folder()
    files.faults.append(Fault("sync_directory", errno.EROFS))
    with pytest.raises(NoVerdict):
        await bucket.put("head", b"new")


async def test_folder_that_records_have_filled_still_takes_manifests_and_deletions():
    _, bucket = new_folder(1 << 20)
    etag = await bucket.put("a/head", b"", if_absent=True)
    with pytest.raises(FolderFull):
        for number in range(200):
            await bucket.put(f"a/{number}", bytes(10_000))
    await bucket.put("a/head", bytes(30_000), if_match=etag)
    await bucket.delete([f"a/{number}" for number in range(5)])
    await bucket.put("a/next", bytes(10_000))
