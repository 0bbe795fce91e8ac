"""Holds back the real sync calls of a shipped broker.

Before each fsync, fdatasync and syncfs, the broker connects to the gate and names the file. It makes the call
once the gate has closed that connection. Any other way to sync, such as O_DSYNC, counts as no sync until it
is added to `_PATCH`.
"""

import json
import queue
import socket
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from rivven.log.wal_format import WAL_NAMES

_PATCH = """
import ctypes, json, os, socket, threading

def gated(call):
    def sync(fd):
        on_loop = threading.current_thread() is threading.main_thread()
        report = json.dumps([call.__name__, os.readlink(f"/proc/self/fd/{fd}"), on_loop])
        with socket.socket() as gate:
            gate.connect(GATE)
            gate.sendall(report.encode() + b"\\n")
            gate.recv(1)
        return call(fd)
    return sync

os.fsync = gated(os.fsync)
os.fdatasync = gated(os.fdatasync)
ctypes.CDLL.syncfs = staticmethod(gated(ctypes.CDLL(None, use_errno=True).syncfs))
"""

_HEAD_BYTES = 60
"""Less than any batch, and enough to include its checksum or nonce."""


def _content(path):
    """A file's bytes, or the names of a directory's segments."""
    if path.is_dir():
        return "".join(sorted(each.name for each in path.glob("*.log"))).encode()
    return path.read_bytes() if path.exists() else b""


def _covers(call, synced, path, old_size):
    """Whether `path` has grown, and this call makes that durable."""
    added = _content(path)[old_size:]
    if not added:
        return False
    if call == "syncfs":
        return synced.stat().st_dev == path.stat().st_dev
    if synced.name in WAL_NAMES:
        return added[:_HEAD_BYTES] in _content(synced)
    return synced == path


class SyncGate:
    def __init__(self):
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.patch = f"GATE = {self._listener.getsockname()}{_PATCH}"
        """The code for `ShippedBroker.patch`."""
        self.held = []
        """The files whose syncs the last `hold` has held back."""
        self._old_sizes = {}
        self._events = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def hold(self, paths, request, meanwhile):
        """Returns the result of `request`, which must not end before all `paths` have grown and are synced.

        `meanwhile` gets the unsynced paths while each of their syncs is held. It must make a round trip to
        the broker, so that an early answer has arrived by then.
        """
        with self._lock:
            self._old_sizes = {path: len(_content(path)) for path in paths}
            self._events = events = queue.SimpleQueue()
        self.held = []
        with ThreadPoolExecutor(1) as pool:
            answer = pool.submit(request)
            answer.add_done_callback(lambda _: events.put(None))
            try:
                self._release_in_turn(set(paths), answer, meanwhile)
            finally:
                self._release_all()
            return answer.result()

    def _release_in_turn(self, unsynced, answer, meanwhile):
        while unsynced:
            event = self._events.get()
            assert event, f"answered without a sync of {unsynced}: {answer.result()}"
            connection, synced, covered, on_loop = event
            with connection:
                if covered & unsynced:
                    if not on_loop:  # A held event loop answers nobody.
                        meanwhile(unsynced)
                    wait([answer], 0.005)  # Lets the request's thread read what has arrived.
                    assert not answer.done(), f"answered during the sync of {synced}: {answer.result()}"
                    self.held.append(synced)
                    unsynced -= covered

    def _release_all(self):
        with self._lock:
            self._old_sizes = {}
        while not self._events.empty():
            if event := self._events.get():
                event[0].close()

    def _serve(self):
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            with connection.makefile() as lines:
                report = lines.readline()
            if not report or not self._queue_if_awaited(connection, *json.loads(report)):
                connection.close()

    def _queue_if_awaited(self, connection, call, name, on_loop):
        synced = Path(name)
        with self._lock:
            covered = {path for path, size in self._old_sizes.items() if _covers(call, synced, path, size)}
            if covered:
                self._events.put((connection, synced, covered, on_loop))
        return bool(covered)
