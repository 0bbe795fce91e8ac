"""One contract for the fake, the backup folder and boto3 with SeaweedFS, and what only S3 can get wrong."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading

import pytest

from rivven.clock import SystemClock
from rivven.config.storage import RemoteConfig
from rivven.core.start_failures import StartFailed
from rivven.core.time_slices import Scheduler
from rivven.remote import s3
from rivven.remote.bucket import Conflict, Denied, Missing, NoVerdict
from rivven.remote.faults import BucketFaults
from rivven.remote.probe import BucketProbe
from rivven.remote.s3 import S3Bucket
from rivven.testing.bucket import FakeBucket
from rivven.testing.files import CrashFiles
from rivven.testing.folder import CrashFolderBucket, prepare_crash_folder
from tests.unit.remote.folders import folder_bucket, prepared
from tests.unit.waiting import until

real = [pytest.mark.slow, pytest.mark.interop]


@pytest.fixture
async def opened(seaweed):
    buckets = []

    def open_one(*user, **more):
        buckets.append(S3Bucket(RemoteConfig(**seaweed.settings(*user, **more))))
        return buckets[-1]

    yield open_one
    for bucket in buckets:
        await bucket.close()


@pytest.fixture
async def folder(tmp_path):
    async with folder_bucket(prepared(tmp_path / "volume")) as bucket:
        yield lambda: bucket


@pytest.fixture
def simulated_folder():
    files = CrashFiles()
    files.now_ms = SystemClock().now_ms
    prepare_crash_folder(files)
    return lambda: CrashFolderBucket(files)


@pytest.fixture(
    params=[
        "fake",
        pytest.param("simulated_folder", marks=pytest.mark.medium),
        pytest.param("folder", marks=pytest.mark.medium),
        pytest.param("opened", marks=real, id="seaweed"),
    ]
)
def new_bucket(request):
    return FakeBucket if request.param == "fake" else request.getfixturevalue(request.param)


def probe_of(bucket):
    faults = BucketFaults()
    return BucketProbe(bucket, "the bucket", faults, SystemClock(), os.urandom), faults


async def test_fake_and_real_bucket_give_the_same_results_for_put_get_list_and_delete(
    new_bucket, monkeypatch
):
    bucket, large = new_bucket(), os.urandom(5 << 20)
    with pytest.raises(Missing):
        await bucket.get("a/0/head")
    with pytest.raises(Conflict):
        await bucket.put("a/0/head", b"never", if_match='"00"')
    first = await bucket.put("a/0/head", b"one", if_absent=True)
    assert await bucket.get("a/0/head") == (b"one", first)
    with pytest.raises(Conflict):
        await bucket.put("a/0/head", b"never", if_absent=True)
    racing = [bucket.put("a/0/head", b"two %d" % n, if_match=first) for n in range(2)]
    results = await asyncio.gather(*racing, return_exceptions=True)
    (winner,) = [n for n, result in enumerate(results) if not isinstance(result, Conflict)]
    assert await bucket.get("a/0/head") == (b"two %d" % winner, results[winner])

    await bucket.put("a/1/piece", [memoryview(large), b"", bytearray(b"footer")])
    await bucket.put("ab", b"")
    Scheduler().begin("a client")
    assert (await bucket.get("a/1/piece", 7, 4 << 20)).data == large[7 : 7 + (4 << 20)]
    for start, length, data in (
        (0, None, b"footer"),
        (2, 100, b"oter"),
        (0, 0, b""),
        (6, 9, b""),
        (99, 9, b""),
    ):
        assert (await bucket.get("a/1/piece", len(large) + start, length)).data == data
    buffer = memoryview(bytearray(4 << 20))
    assert await bucket.read_into("a/1/piece", 2 << 20, buffer) == (3 << 20) + 6
    assert buffer[: 3 << 20] == large[2 << 20 :]
    with pytest.raises(Missing):
        await bucket.read_into("absent", 0, buffer)
    assert (await bucket.get("ab")).data == b""
    listed = await bucket.list("a/")
    assert [each[:2] for each in listed] == [("a/0/head", 5), ("a/1/piece", len(large) + 6)]
    assert abs(listed[0].modified_ms - SystemClock().now_ms()) < 3_600_000
    assert (await bucket.folders(""), await bucket.folders("a/")) == (["a"], ["0", "1"])
    assert [each.key for each in await bucket.list("a")] == ["a/0/head", "a/1/piece", "ab"]
    assert [each.key for each in await bucket.list("", shallow=True)] == ["ab"]
    assert [each.key for each in await bucket.list("a/1/piece")] == ["a/1/piece"]
    assert (await bucket.get("a/0/head", 0, 1)).etag == results[winner]
    assert await bucket.holds("a/") and not await bucket.holds("b/")

    monkeypatch.setattr(s3, "KEYS_IN_A_CALL", 2)
    monkeypatch.setattr("rivven.remote.folder.bucket.KEYS_IN_A_CALL", 2)
    await bucket.delete([])
    await bucket.delete(["absent", "a/0/head", "a/1/piece"])
    probe, faults = probe_of(bucket)
    assert await probe.probe_once() and probe.passed and not faults.open
    assert [each.key for each in await bucket.list("")] == ["ab"]


async def test_uploads_stay_off_while_the_s3_server_ignores_conditional_writes(caplog, monkeypatch):
    monkeypatch.setattr("rivven.remote.probe.RETRY_SECONDS", (0.001, 0.001))
    bucket = FakeBucket()
    bucket.ignores_conditions = True
    probe, faults = probe_of(bucket)
    running = asyncio.create_task(probe.run())
    await until(lambda: bucket.calls["delete"] >= 3)
    assert not probe.passed and faults.open["the bucket"][0] == "conditions_ignored"
    (line,) = [each.getMessage() for each in caplog.records if each.levelno == logging.ERROR]
    assert "If-None-Match" in line and "RivvenRemoteFault" in line
    bucket.ignores_conditions = False
    await probe.wait()
    running.cancel()
    assert not faults.open and not bucket.objects


async def test_bucket_timeout_raises_an_alert_but_only_an_access_denial_disables_uploads():
    bucket = FakeBucket()
    probe, faults = probe_of(bucket)
    bucket.down = True
    assert not await probe.probe_once() and not probe.passed
    bucket.down = False
    faults.report("reading pieces", "unreachable", "nobody asks again")
    faults.report("a/0/piece", "missing_object", "it stays missing")
    assert await probe.probe_once() and list(faults.open) == ["a/0/piece"]
    bucket.down = True
    assert not await probe.probe_once() and probe.passed and faults.open["the bucket"][0] == "unreachable"
    bucket.refusal = Denied("403")
    assert not await probe.probe_once() and not probe.passed and faults.open["the bucket"][0] == "denied"


@pytest.mark.slow
@pytest.mark.interop
@pytest.mark.nightly_variants
@pytest.mark.parametrize(
    ("user", "more", "reason", "words"),
    [
        ("reader", {}, "denied", "403 AccessDenied"),
        ("writer", {"bucket": "absent"}, "no_bucket", "404 NoSuchBucket"),
        ("writer", {"secret_access_key": "env:A_SECRET"}, "denied", "403 SignatureDoesNotMatch"),
        ("writer", {"secret_access_key": "env:UNSET"}, "denied", "env:UNSET: the environment has no such"),
    ],
)
async def test_failed_bucket_probe_reports_the_cause(opened, caplog, monkeypatch, user, more, reason, words):
    monkeypatch.setenv("A_SECRET", "not-the-secret")
    probe, faults = probe_of(opened(user, **more))
    assert not await probe.probe_once()
    assert faults.open["the bucket"][0] == reason
    assert words in caplog.text and "not-the-secret" not in caplog.text


@pytest.mark.slow
@pytest.mark.interop
async def test_dead_bucket_worker_is_replaced_and_stop_waits_for_no_pending_call(opened, seaweed):
    bucket = opened(timeout_secs=3600)
    await bucket.put("key", b"value")
    process = bucket._writer._running[0]
    await until(lambda: len(os.listdir(f"/proc/{process.pid}/task")) == 1)
    with seaweed.stopped():
        hanging = asyncio.create_task(bucket.get("key"))
        await until(lambda: len(os.listdir(f"/proc/{process.pid}/task")) > 1)
        os.kill(process.pid, signal.SIGKILL)
        with pytest.raises(NoVerdict):
            await hanging
    await until(lambda: process.poll() is not None)
    assert (await bucket.get("key")).data == b"value"
    with seaweed.stopped():
        calls = [asyncio.create_task(bucket.get("key")) for _ in range(20)]
        await asyncio.sleep(0)
        await bucket.close()
        assert all(
            isinstance(each, NoVerdict) for each in await asyncio.gather(*calls, return_exceptions=True)
        )


async def test_a_start_without_boto3_says_how_to_install_it(monkeypatch):
    monkeypatch.setattr(s3.importlib.util, "find_spec", lambda _name: None)
    with pytest.raises(StartFailed, match=r"storage\.remote needs boto3") as failed:
        S3Bucket(RemoteConfig(bucket="logs"))
    assert failed.value.hint.endswith("-m pip install boto3")


@pytest.mark.nightly
@pytest.mark.interop
async def test_hanging_uploads_do_not_block_manifests_and_bucket_listings_are_paginated(opened, monkeypatch):
    bucket, release, ask = opened(), threading.Event(), s3._S3Process.ask

    def slow_uploads(process, name, arguments, parts, into):
        if sum(map(len, parts)) > s3.LARGE_BYTES:
            release.wait()
        return ask(process, name, arguments, parts, into)

    monkeypatch.setattr(s3._S3Process, "ask", slow_uploads)
    uploads = [asyncio.create_task(bucket.put(f"large/{n}", bytes(2 << 20))) for n in range(12)]
    try:
        keys = [f"small/{n:04d}" for n in range(1010)]
        await asyncio.gather(*(bucket.put(key, b"x") for key in keys))
        assert [each.key for each in await bucket.list("")] == keys
    finally:
        release.set()
    await asyncio.gather(*uploads)
    await bucket.delete(keys)
    assert len(await bucket.list("")) == len(uploads)


def test_missing_bucket_is_logged_once_and_each_missing_object_separately(caplog):
    faults = BucketFaults()
    for subject in ("the bucket", "reading manifests", "reading the mark of ownership"):
        faults.report(subject, "no_bucket", "404")
    for subject in ("a/0/first", "a/0/second"):
        faults.report(subject, "missing_object", "404")
    lines = [record.args[0] for record in caplog.records if record.levelno == logging.ERROR]
    assert lines == ["the bucket", "a/0/first", "a/0/second"] and len(faults.open) == 5
