"""Implements `Bucket` on a backup folder, through a worker process.

A thread that waits for a hung volume may be impossible to end, and would keep its process, with its ports and
its data directory's lock, from exiting. So only the worker touches the folder. The broker's threads wait on
sockets, which can be closed at any time.

| the worker is | begins when                                 | calls                                     |
|---------------|---------------------------------------------|-------------------------------------------|
| absent        | the bucket is opened, or the worker is gone | start one                                 |
| running       | a call has started it                       | are sent to it                            |
| killed        | a call has shown no progress for too long   | fail at once, also those that were queued |

A killed worker is gone as soon as the kernel lets it go. No other is started before that, so a hung folder
costs one process, and nothing overtakes a write that is stuck in it.
"""

from __future__ import annotations

import asyncio
import json
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from rivven.remote.bucket import Body, BucketError, Conflict, Got, Listed, Missing, NoVerdict
from rivven.remote.folder.errors import BY_NAME
from rivven.remote.worker_frames import receive, send
from rivven.workers.pool import worker_environment
from rivven.workers.threads import LoopThreads, run_on_worker

CALLS_MAX: Final = 3
"""The most concurrent calls of each kind: large uploads, other changes, reads of records, and other reads.

Pool (Remote storage): concurrent calls of one kind to a backup folder. Refusal: further requests wait. Share:
all, round robin; an extra thread serves other principals. Kept in: remote.folder.bucket.
"""
LARGE_BYTES: Final = 1 << 20
KEYS_IN_A_CALL: Final = 1_000
TIMEOUTS: Final = 3
"""How many times `timeout_secs` a call may show no progress. A request to S3 has as many attempts."""
START_SECONDS: Final = 60.0
"""How long the worker may take to accept a call. It may have to start first."""
EXIT_POLLS: Final = 100
EXIT_POLL_SECONDS: Final = 0.01

_ERRORS: Final[dict[str, type[BucketError]]] = BY_NAME | {
    kind.__name__: kind for kind in (Conflict, Missing, NoVerdict)
}


class FolderBucket:
    """A backup folder, bound to the event loop that creates it. It must be `apart` from those directories."""

    def __init__(self, path: Path, timeout_secs: float, apart: Sequence[Path] = ()) -> None:
        self._path = path
        self._process = _FolderProcess(path, TIMEOUTS * timeout_secs, apart)
        self._threads = LoopThreads(asyncio.get_running_loop())
        self._lanes = {
            lane: self._threads.worker(f"folder-{lane}", CALLS_MAX)
            for lane in ("upload", "change", "download", "read")
        }

    async def close(self) -> None:
        """Kills the worker, and waits a moment for its end. Calls in progress fail with `NoVerdict`."""
        self._process.close()
        for lane in self._lanes.values():
            lane.close()
        for _ in range(EXIT_POLLS):
            if self._process.is_gone():
                return
            await asyncio.sleep(EXIT_POLL_SECONDS)

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        parts = [body] if isinstance(body, bytes | bytearray | memoryview) else body
        lane = "upload" if sum(map(len, parts)) > LARGE_BYTES else "change"
        etag, _ = await self._call(lane, "put", key, parts, key=key, if_match=if_match, if_absent=if_absent)
        return str(etag)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        etag, data = await self._call("read", "get", key, key=key, start=start, length=length)
        return Got(data, etag)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        _, data = await self._call(
            "download", "read", key, (), buffer, key=key, start=start, length=len(buffer)
        )
        return len(data)

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        found, _ = await self._call("read", "list", prefix, prefix=prefix, shallow=shallow)
        return [Listed(*each) for each in found]

    async def folders(self, prefix: str) -> Sequence[str]:
        names, _ = await self._call("read", "folders", prefix, prefix=prefix)
        return [str(name) for name in names]

    async def holds(self, prefix: str) -> bool:
        found, _ = await self._call("read", "holds", prefix, prefix=prefix)
        return bool(found)

    async def delete(self, keys: Sequence[str]) -> None:
        for first in range(0, len(keys), KEYS_IN_A_CALL):
            await self._call("change", "delete", keys[first], keys=keys[first : first + KEYS_IN_A_CALL])

    async def location(self) -> str | None:
        return None

    async def _call(
        self,
        lane: str,
        name: str,
        subject: str,
        parts: Sequence[Body] = (),
        into: memoryview | None = None,
        /,
        **arguments: Any,
    ) -> tuple[Any, bytes]:
        """Has the worker run the method `name` of `FolderObjects`, and returns its value and the answer's
        body. `parts` is the request's body, `into` receives the answer's, and errors name `subject`.
        """
        call = _Call((name, arguments), parts, into)
        try:
            self._process.enqueue(call)
            error, value, data = await run_on_worker(
                self._threads, self._lanes[lane], lambda: self._process.ask(call)
            )
        except OSError as lost:
            error, value, data = NoVerdict.__name__, call.failure or f"its worker process failed: {lost}", b""
        finally:
            self._process.give_up(call)
        if error:
            raise _ERRORS[error](f"the folder {self._path}: {name} {subject or '/'}: {value}")
        return value, data


class _Call:
    """One request to the worker. The lock of `_FolderProcess` guards its changing fields."""

    def __init__(self, request: tuple[str, Any], parts: Sequence[Body], into: memoryview | None) -> None:
        self.request = request
        self.parts = parts
        self.into = into
        self.link: socket.socket | None = None
        """The socket to the worker, while a thread waits on it."""
        self.failure = ""
        """Why the call is not to be sent, or was cut off."""

    def shut(self, how: int) -> None:
        if self.link is not None:
            with suppress(OSError):
                self.link.shutdown(how)


class _FolderProcess:
    """The worker process and its calls. Thread-safe, and no method waits for the folder with the lock."""

    def __init__(self, path: Path, silent_seconds: float, apart: Sequence[Path]) -> None:
        self._settings = {
            "path": str(path),
            "apart": [*map(str, apart)],
            "pulse_seconds": silent_seconds / 10,
        }
        self._silent_seconds = silent_seconds
        self._folder_id: str | None = None
        """The id of the folder that the first worker has found. Later workers accept no other."""
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._control: socket.socket | None = None
        """The worker's standard input. None once it is killed."""
        self._calls: set[_Call] = set()
        """The calls that are queued for a thread, or have one."""
        self._closed = False

    def enqueue(self, call: _Call) -> None:
        with self._lock:
            if self._closed:
                call.failure = "the call was cancelled, as the broker stops"
                raise OSError(call.failure)
            self._calls.add(call)

    def give_up(self, call: _Call) -> None:
        """Tells the worker that nobody waits for this call. Its thread still awaits the answer, so that the
        worker never has more calls than there are threads.
        """
        with self._lock:
            call.failure = call.failure or "the call was given up"
            call.shut(socket.SHUT_WR)
            if call.link is None:
                call.parts = ()
                call.into = None

    def ask(self, call: _Call) -> tuple[str, Any, bytes]:
        """Sends a call, and blocks until its answer: an error's name, a value and a body. Raises OSError."""
        try:
            link = self._connect(call)
            _set_timeout(link, START_SECONDS)
            send(link, call.request, call.parts)
            answer, data = self._receive_answer(link, call.into)
        except BlockingIOError:
            with self._lock:
                if self._control is not None:
                    self._kill(f"it has not answered for {self._silent_seconds:g} s")
            raise
        finally:
            with self._lock:
                self._calls.discard(call)
                if call.link is not None:
                    call.link.close()
                    call.link = None
        error, value, folder_id = answer
        self._folder_id = self._folder_id or folder_id
        return error, value, data

    def _receive_answer(self, link: socket.socket, into: memoryview | None) -> tuple[Any, Any]:
        """Returns the answer and its body, or the part of `into` that the frames before it have filled."""
        answer, data = receive(link, into)
        _set_timeout(link, self._silent_seconds)
        filled = len(data)
        while answer is None:
            answer, data = receive(link, None if into is None else into[filled:])
            filled += len(data)
        return answer, data if into is None else into[:filled]

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._kill("the call was cancelled, as the broker stops")

    def is_gone(self) -> bool:
        return self._process is None or self._process.poll() is not None

    def _connect(self, call: _Call) -> socket.socket:
        with self._lock:
            if not call.failure and self.is_gone():
                self._start()
            if self._control is None:
                call.failure = call.failure or "it still hangs in an earlier call"
            if call.failure or self._control is None:
                raise OSError(call.failure)
            call.link, theirs = socket.socketpair()
            with theirs:
                socket.send_fds(self._control, [b"."], [theirs.fileno()])
            return call.link

    def _kill(self, why: str) -> None:
        # A worker that hangs closes no socket, so the threads are woken from this side.
        for call in self._calls:
            call.failure = call.failure or why
            call.shut(socket.SHUT_RDWR)
        if self._process is not None:
            self._process.kill()
        self._close_control()

    def _close_control(self) -> None:
        if self._control is not None:
            self._control.close()
            self._control = None

    def _start(self) -> None:
        self._close_control()
        settings = json.dumps(self._settings | {"folder_id": self._folder_id})
        control, theirs = socket.socketpair()
        with theirs:
            # It gets none of the broker's streams, which a worker that hangs would hold open.
            self._process = subprocess.Popen(  # noqa: S603
                [sys.executable, "-P", "-m", "rivven.remote.folder.worker", settings],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=worker_environment(),
                start_new_session=True,
            )
        self._control = control


def _set_timeout(link: socket.socket, seconds: float) -> None:
    """Uses the kernel's timeouts: with Python's, a thread needs the interpreter lock after every 200 KB."""
    timeout = struct.pack("ll", *divmod(max(1, round(seconds * 1e6)), 1_000_000))
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        link.setsockopt(socket.SOL_SOCKET, option, timeout)
