"""Implements `Bucket` on S3. boto3 runs in two worker processes, where it cannot slow the event loop.

Uploads, clients' reads and all other calls have separate thread pools, so that no kind blocks another. These
threads only copy bytes to and from a socket, without holding the interpreter lock.

A process for each call would take gigabytes. A stop kills both processes without waiting.

A *lane* is a thread pool together with the process that it calls. A call travels over a socket pair of its
own (`worker_frames`), and `s3_worker` answers it with a value, or with the name of a `BucketError` class. A
call whose process dies raises `NoVerdict`, because its write may or may not have been applied.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import json
import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from rivven.config.storage import RemoteConfig
from rivven.core.plugin_lookup import how_to_install
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.time_slices import time_slice_owner
from rivven.remote import bucket as seam
from rivven.remote.bucket import Body, Denied, Got, Listed
from rivven.remote.worker_frames import receive, send
from rivven.workers.pool import worker_environment
from rivven.workers.threads import LoopThreads, run_on_worker

UPLOADS_MAX: Final = 3
"""The most concurrent uploads above `LARGE_BYTES`. Each body is held in the worker's memory meanwhile.

Pool (Remote storage): concurrent uploads of segment data. Refusal: further requests wait. Share: none: only
administrators add to it.
"""
DOWNLOADS_MAX: Final = 8
"""The most concurrent downloads for one principal.

Pool (Remote storage): concurrent reads from the bucket. Refusal: further requests wait. Share: all, round
robin; an extra thread serves other principals. Kept in: remote.s3.
"""
SMALL_CALLS_MAX: Final = 8
"""Pool (Remote storage): other concurrent requests to the bucket. Refusal: further requests wait.
Share: none: only administrators add to it."""

LARGE_BYTES: Final = 1 << 20
KEYS_IN_A_CALL: Final = 1_000
ATTEMPTS: Final = 3
SPARE_SECONDS: Final = 60
"""A worker that has not answered this long after all its attempts should have timed out is restarted."""
SLOWEST_BYTES_PER_SECOND: Final = 128 << 10

_ENVIRONMENT: Final = ("AWS_", "HOME", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_", "REQUESTS_CA_")


def require_boto3() -> None:
    """Raises StartFailed if boto3 is not installed. Only the worker processes import the package."""
    if importlib.util.find_spec("boto3") is None:
        raise StartFailed("storage.remote needs boto3", how_to_install("aws"), ExitCode.CONFIG)


def require_setup(config: RemoteConfig) -> None:
    """Raises StartFailed if a package or a file is missing that the bucket needs."""
    require_boto3()
    if config.ca_path is not None and not config.ca_path.is_file():
        reason = f"storage.remote.ca_path: {config.ca_path}: there is no such file"
        raise StartFailed(
            reason,
            "set storage.remote.ca_path to a PEM file with the certificates of the trusted CAs",
            ExitCode.CONFIG,
        )


class S3Bucket:
    """An S3 bucket, bound to the event loop that creates it. Raises StartFailed for an unusable setup."""

    def __init__(self, config: RemoteConfig) -> None:
        require_setup(config)
        self._prefix = config.prefix
        self._at_aws = (urlsplit(config.endpoint_url or "//.amazonaws.com").hostname or "").endswith(
            ".amazonaws.com"
        )
        self._threads = threads = LoopThreads(asyncio.get_running_loop())
        self._reader = _S3Process(config)
        self._writer = _S3Process(config)
        downloads = threads.worker("download", DOWNLOADS_MAX)
        self._lanes = {
            "upload": (threads.worker("upload", UPLOADS_MAX), self._writer),
            "download": (downloads, self._reader),
            "range": (downloads, self._writer),  # A broker that reads little needs no second process.
            "small": (threads.worker("bucket", SMALL_CALLS_MAX), self._writer),
        }

    async def close(self) -> None:
        """Kills the worker processes at once. Calls in progress fail with `NoVerdict`."""
        self._reader.close()
        self._writer.close()
        for worker, _ in self._lanes.values():
            worker.close()

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        parts = [body] if isinstance(body, bytes | bytearray | memoryview) else body
        conditions = {}
        if if_absent:
            conditions["IfNoneMatch"] = "*"
        elif if_match is not None:
            conditions["IfMatch"] = if_match
        lane = "upload" if sum(map(len, parts)) > LARGE_BYTES else "small"
        etag, _ = await self._call(lane, "put", key, parts, key=self._prefix + key, conditions=conditions)
        return str(etag)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        etag, data = await self._get(key, start, length, None)
        return Got(data, etag)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        return len((await self._get(key, start, len(buffer), buffer))[1])

    async def _get(
        self, key: str, start: int, length: int | None, into: memoryview | None
    ) -> tuple[Any, Any]:
        if (
            time_slice_owner() is None
        ):  # The broker reads for itself, and must not queue behind clients' reads.
            lane = "small"
        elif (length or 0) > LARGE_BYTES:
            lane = "download"
        else:
            lane = "range"
        return await self._call(
            lane, "get", key, (), into, key=self._prefix + key, start=start, length=length
        )

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        objects, _ = await self._listing(prefix, **({"Delimiter": "/"} if shallow else {}))
        return sorted(Listed(key.removeprefix(self._prefix), size, ms) for key, size, ms in objects)

    async def folders(self, prefix: str) -> Sequence[str]:
        _, folders = await self._listing(prefix, Delimiter="/")
        return sorted({folder.removeprefix(self._prefix + prefix).removesuffix("/") for folder in folders})

    async def holds(self, prefix: str) -> bool:
        query = {"Prefix": self._prefix + prefix, "MaxKeys": 1}
        while True:
            (objects, _, token), _ = await self._call("small", "list", prefix, (), **query)
            if objects or token is None:
                return bool(objects)
            query = {"Prefix": query["Prefix"], "ContinuationToken": token}

    async def delete(self, keys: Sequence[str]) -> None:
        for first in range(0, len(keys), KEYS_IN_A_CALL):
            some = [self._prefix + key for key in keys[first : first + KEYS_IN_A_CALL]]
            await self._call("small", "delete", keys[first], (), keys=some)

    async def location(self) -> str | None:
        try:
            region, _ = await self._call("small", "location", "", ())
        except Denied:
            return None
        # An empty location means us-east-1 on AWS, and on other servers that they have no regions.
        return {"EU": "eu-west-1"}.get(region, region) or ("us-east-1" if self._at_aws else None)

    async def _listing(self, prefix: str, **query: str) -> tuple[Sequence[Any], Sequence[str]]:
        objects = []
        folders = []
        while True:
            page, _ = await self._call("small", "list", prefix, (), Prefix=self._prefix + prefix, **query)
            more_objects, more_folders, token = page
            objects += more_objects
            folders += more_folders
            if token is None:
                return objects, folders
            query["ContinuationToken"] = token

    async def _call(
        self,
        lane: str,
        name: str,
        subject: str,
        parts: Sequence[Body],
        into: memoryview | None = None,
        /,
        **arguments: Any,
    ) -> tuple[Any, bytes]:
        """Has a worker process run the S3 operation `name`, and returns its value and the response's body.

        `parts` is the request's body, `into` receives the response's, and `subject` is the key that errors
        name.
        """
        worker, process = self._lanes[lane]
        abandoned = False

        def ask() -> tuple[Any, bytes]:
            return (None, b"") if abandoned else process.ask(name, arguments, parts, into)

        try:
            if process.closed:
                raise OSError("the request to the bucket was cancelled, as the broker stops")
            (error, value), data = await run_on_worker(self._threads, worker, ask)
        except OSError as lost:
            error = "NoVerdict"
            value = f"the worker process failed: {lost}"
        finally:
            abandoned = True  # A cancelled call that is still queued for a thread is skipped.
        if error == "Redirected":
            raise seam.Redirected(value)
        if error:
            kind: type[seam.BucketError] = getattr(seam, error)
            raise kind(f"S3 {name} {self._prefix}{subject}: {value}")
        return value, data


class _S3Process:
    """One worker process, started by the first call and restarted if it dies. Thread-safe."""

    def __init__(self, config: RemoteConfig) -> None:
        self._config = config
        self._lock = threading.Lock()
        self._running: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self.closed = False

    def ask(
        self, name: str, arguments: dict[str, Any], parts: Sequence[Body], into: memoryview | None
    ) -> tuple[Any, bytes]:
        """Sends one call to the worker process and blocks until it answers. Raises OSError."""
        size = sum(map(len, parts)) + (arguments.get("length") or 0)
        seconds = 2 * ATTEMPTS * self._config.timeout_secs + SPARE_SECONDS + size / SLOWEST_BYTES_PER_SECOND
        link, theirs = socket.socketpair()
        with link:
            with theirs, self._lock:
                with contextlib.suppress(OSError):  # A larger buffer means fewer context switches.
                    theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LARGE_BYTES)
                process, control = self._ensure_process()
                socket.send_fds(control, [b"."], [theirs.fileno()])
            # Use kernel timeouts: with Python's, the thread needs the interpreter lock after every 200 KB.
            for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
                link.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", int(seconds), 0))
            try:
                send(link, (name, arguments), parts)
                return receive(link, into)
            except BlockingIOError:
                process.kill()
                raise OSError(f"the S3 worker process was silent for {seconds:.0f} s") from None

    def close(self) -> None:
        with self._lock:
            self.closed = True
            self._end()

    def _end(self) -> None:
        if self._running is not None:
            (process, control) = self._running
            self._running = None
            control.close()
            process.kill()
            process.wait()

    def _ensure_process(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        if self.closed:
            raise OSError("the request to the bucket was cancelled, as the broker stops")
        if self._running is None or self._running[0].poll() is not None:
            self._end()
            # The settings appear on the worker's command line. They hold only references to secrets.
            settings = self._config.model_dump(mode="json") | {"attempts": ATTEMPTS}
            # The worker gets only the variables that boto3 reads, and those that a setting names as
            # `env:NAME`.
            named = {text[4:] for text in map(str, settings.values()) if text.startswith("env:")}
            wanted = [name for name in os.environ if name in named or name.upper().startswith(_ENVIRONMENT)]
            control, theirs = socket.socketpair()
            with theirs:
                process = subprocess.Popen(  # noqa: S603
                    [sys.executable, "-P", "-m", "rivven.remote.s3_worker", json.dumps(settings)],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env=worker_environment(wanted),
                    start_new_session=True,
                )
            self._running = process, control
        return self._running
