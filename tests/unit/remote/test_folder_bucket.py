"""A backup folder on the real file system, with its worker processes."""

import asyncio
import fcntl
import os
import shutil
import signal
import stat
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from rivven.remote.bucket import Conflict, NoVerdict
from rivven.remote.folder.errors import FolderDenied, NoFolder, OtherFolder
from rivven.remote.folder.files import open_folder
from rivven.remote.folder.objects import MARKER, SMALL_BYTES, WORK, FolderObjects
from rivven.remote.piece_buffers import POOLED_BYTES
from tests.unit.remote.folders import folder_bucket, prepared
from tests.unit.waiting import until

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="looks at processes in /proc")
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@pytest.fixture
def folder(tmp_path):
    return prepared(tmp_path / "volume")


def objects_of(folder):
    return FolderObjects(partial(open_folder, str(folder)))


def alive():
    """A pulse whose caller always waits."""


def every_call(objects, key="a/head"):
    prefix = key.rpartition("/")[0] + "/"
    return [
        partial(objects.put, alive, key, [b"new"], None, False),
        partial(objects.get, alive, key, 0, None),
        partial(objects.read, alive, key, 0, 1, [].append),
        partial(objects.list, alive, prefix, False),
        partial(objects.folders, alive, prefix),
        partial(objects.holds, alive, prefix),
        partial(objects.delete, alive, [key]),
    ]


def assert_all_raise(kind, calls):
    for call in calls:
        with pytest.raises(kind):
            call()


@contextmanager
def holding_the_lock(folder):
    with open(folder / WORK / "lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def worker_of(bucket):
    return bucket._process._process


def calls_in(worker):
    return len(os.listdir(f"/proc/{worker.pid}/task")) - 1


def test_missing_unmarked_or_exchanged_folder_is_a_fault_and_gets_no_file(folder, tmp_path):
    objects = objects_of(folder)
    objects.put(alive, "a/head", [b"old"], None, False)
    folder.rename(tmp_path / "away")
    assert_all_raise(NoFolder, every_call(objects))
    assert not folder.exists()
    folder.mkdir()
    assert_all_raise(NoFolder, every_call(objects))
    assert os.listdir(folder) == []
    for marker in (b"", b"[]", b'{"version": 2, "id": "later"}'):
        (folder / MARKER).write_bytes(marker)
        assert_all_raise(NoFolder, every_call(objects))
    shutil.rmtree(folder)
    prepared(folder)
    assert_all_raise(OtherFolder, every_call(objects))
    shutil.rmtree(folder)
    shutil.copytree(tmp_path / "away", folder)
    assert objects.get(alive, "a/head", 0, None).data == b"old"


def test_write_stays_on_its_volume_when_the_path_leads_elsewhere_meanwhile(folder, tmp_path):
    def unmount():
        if not (tmp_path / "away").exists():
            folder.rename(tmp_path / "away")
            folder.mkdir()

    objects_of(folder).put(unmount, "a/0/piece", [b"records"], None, False)
    assert os.listdir(folder) == []
    assert (tmp_path / "away/a/0/piece").read_bytes() == b"records"


@pytest.mark.parametrize("key", ["../out/x", "a/../../x", "/a/x", "a//x", f"{WORK}/lock", "a\0/x"])
def test_key_cannot_leave_the_folder_or_name_its_own_files(folder, key):
    assert_all_raise(FolderDenied, every_call(objects_of(folder), key))


def test_links_and_pipes_are_faults_and_are_not_followed(folder, tmp_path):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "head").write_bytes(b"not ours")
    objects = objects_of(folder)
    (folder / "a").symlink_to(outside)
    assert_all_raise(FolderDenied, every_call(objects))
    (folder / "link").symlink_to(outside / "head")
    os.mkfifo(folder / "pipe")
    for key in ("link", "pipe"):
        reads = [partial(objects.get, alive, key, 0, None), partial(objects.list, alive, key, False)]
        assert_all_raise(FolderDenied, reads)
    objects.put(alive, "link", [b"ours"], None, False)
    assert {path.name: path.read_bytes() for path in outside.iterdir()} == {"head": b"not ours"}


def test_files_are_private_and_those_of_the_file_system_are_no_objects(folder):
    objects = objects_of(folder)
    objects.put(alive, "a/0/head", [b"x"], None, False)
    assert {stat.S_IMODE(path.stat().st_mode) for path in folder.rglob("*")} == {0o600, 0o700}
    (folder / "lost+found").mkdir()
    (folder / "a/0/.nfs0001").touch()
    assert [each.key for each in objects.list(alive, "", False)] == ["a/0/head"]
    assert objects.folders(alive, "") == ["a"]


def test_etag_follows_the_content_although_size_and_time_repeat(folder):
    objects = objects_of(folder)
    first = objects.put(alive, "head", [b"one"], None, True)
    before = (folder / "head").stat()
    (folder / "head").write_bytes(b"two")
    os.utime(folder / "head", ns=(before.st_atime_ns, before.st_mtime_ns))
    with pytest.raises(Conflict):
        objects.put(alive, "head", [b"three"], first, False)


def test_conditional_and_small_writes_return_the_etag_that_a_read_finds(folder):
    objects, small, large = objects_of(folder), bytes(SMALL_BYTES), bytes(SMALL_BYTES + 1)
    etag = objects.put(alive, "head", [large], None, True)
    assert etag == objects.get(alive, "head", 0, 1).etag
    assert objects.put(alive, "head", [large, b"more"], etag, False) == objects.get(alive, "head", 0, 1).etag
    assert objects.put(alive, "probe", [small], None, False) == objects.get(alive, "probe", 0, 1).etag
    assert objects.put(alive, "piece", [large], None, False) == ""


@pytest.mark.parametrize("has_preadv", [True, False])
def test_file_is_read_up_to_its_end_or_that_of_the_buffer(folder, monkeypatch, has_preadv):
    if not has_preadv:
        monkeypatch.delattr(os, "preadv", raising=False)
    content, buffer = b"0123456789", memoryview(bytearray(7))
    (folder / "piece").write_bytes(content)
    with open_folder(str(folder)) as files:
        file = files.open("piece", "read")
        for start in (0, 2, 5, 10, 99):
            assert buffer[: file.read_into(buffer, start)] == content[start:][:7]


@on_linux
@pytest.mark.slow
async def test_worker_passes_large_pieces_on_unchanged_and_frees_their_memory_afterwards(folder):
    def resident_bytes():
        with open(f"/proc/{worker_of(bucket).pid}/statm") as pages:
            return int(pages.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    pieces = {f"piece{n}": os.urandom(3 * POOLED_BYTES - n) for n in range(5)}
    async with folder_bucket(folder) as bucket:
        await bucket.put("head", b"small")
        idle_bytes, buffer = resident_bytes(), memoryview(bytearray(3 * POOLED_BYTES))
        await asyncio.gather(*(bucket.put(key, content) for key, content in pieces.items()))
        for key, content in pieces.items():
            assert bytes(buffer[: await bucket.read_into(key, 0, buffer)]) == content
        await until(lambda: resident_bytes() < idle_bytes + 2 * POOLED_BYTES)


def test_change_leaves_the_draft_of_a_living_writer_alone(folder):
    pulses = []

    def delete_meanwhile():
        if not pulses:
            pulses.append(sorted(os.listdir(folder / WORK)))
            objects_of(folder).delete(alive, ["other"])
            assert sorted(os.listdir(folder / WORK)) == pulses[0]

    objects_of(folder).put(delete_meanwhile, "piece", [bytes(5 << 20)], None, False)
    assert len(pulses[0]) == 3 and os.listdir(folder / WORK) == ["lock"]


@as_root
def test_what_root_writes_belongs_to_the_owner_of_the_folder(folder):
    os.chown(folder, 4321, 4321)
    objects_of(folder).put(alive, "a/0/head", [b"x"], None, False)
    assert {(folder / path).stat().st_uid for path in ("a", "a/0", "a/0/head")} == {4321}


@pytest.mark.slow
async def test_conditional_writes_of_two_processes_lose_no_update(folder):
    async def count(bucket):
        done = 0
        while done < 15:
            got = await bucket.get("counter")
            try:
                await bucket.put("counter", b"%d" % (int(got.data) + 1), if_match=got.etag)
            except Conflict:
                continue
            done += 1

    async with folder_bucket(folder) as one, folder_bucket(folder) as two:
        await one.put("counter", b"0")
        await asyncio.gather(count(one), count(two), count(one), count(two))
        assert (await two.get("counter")).data == b"60"


@pytest.mark.medium
async def test_folder_that_a_link_puts_into_the_data_directory_is_refused(tmp_path):
    (tmp_path / "kept").mkdir()
    (tmp_path / "link").symlink_to(prepared(tmp_path / "kept/backup"))
    async with folder_bucket(tmp_path / "link", apart=[tmp_path / "kept"]) as bucket:
        with pytest.raises(FolderDenied, match="apart"):
            await bucket.put("owner", b"x")


@on_linux
@pytest.mark.medium
async def test_write_that_was_given_up_is_dropped(folder):
    async with folder_bucket(folder) as bucket:
        await bucket.put("heartbeat", b"kept")
        worker = worker_of(bucket)
        await until(lambda: calls_in(worker) == 0)
        with holding_the_lock(folder):
            late = asyncio.create_task(bucket.put("heartbeat", b"late"))
            await until(lambda: calls_in(worker) == 1 and str(worker.pid) in waiting_for_locks())
            late.cancel()
            await asyncio.gather(late, return_exceptions=True)
        await until(lambda: calls_in(worker) == 0)
        assert (await bucket.get("heartbeat")).data == b"kept"
        assert os.listdir(folder / WORK) == ["lock"]


def waiting_for_locks():
    with open("/proc/locks") as locks:
        return [word for line in locks if "->" in line for word in line.split()]


@pytest.mark.slow
async def test_worker_that_cannot_be_killed_fails_all_calls_and_gets_no_successor(folder, tmp_path):
    async with folder_bucket(folder) as bucket:
        await bucket.put("head", b"old")
        worker = worker_of(bucket)
        worker.kill = lambda: os.kill(worker.pid, signal.SIGSTOP)
        bucket._process._silent_seconds = 0.05
        try:
            with holding_the_lock(folder):
                writes = [bucket.put("head", b"late") for _ in range(40)]
                failures = await asyncio.gather(*writes, return_exceptions=True)
                assert {type(failure) for failure in failures} == {NoVerdict}
                with pytest.raises(NoVerdict, match="still hangs"):
                    await bucket.get("head")
                assert worker_of(bucket) is worker
        finally:
            del worker.kill
            worker.kill()
        bucket._process._silent_seconds = 3600
        await until(lambda: worker.poll() is not None)
        assert (await bucket.get("head")).data == b"old"

        # The next worker, too, knows which folder the first one had.
        worker_of(bucket).kill()
        await until(bucket._process.is_gone)
        folder.rename(tmp_path / "away")
        prepared(folder)
        with pytest.raises(OtherFolder):
            await bucket.list("")


@pytest.mark.slow
async def test_close_waits_neither_for_calls_nor_for_a_worker_that_hangs(folder):
    async with folder_bucket(folder) as bucket:
        await bucket.put("head", b"old")
        worker = worker_of(bucket)
        worker.kill = lambda: None
        os.kill(worker.pid, signal.SIGSTOP)
        try:
            calls = [asyncio.create_task(bucket.put(f"{n}", bytes(2 << 20))) for n in range(10)]
            await until(lambda: any(call.link for call in [*bucket._process._calls]))
            await bucket.close()
            failures = await asyncio.gather(*calls, return_exceptions=True)
            assert {type(failure) for failure in failures} == {NoVerdict}
        finally:
            del worker.kill
