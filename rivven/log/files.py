"""All access to the disk: `Files` for paths, `File` for bytes, and a bounded cache of open files.

Everything that touches the disk goes through these two interfaces, so that tests can crash, fill and break
the disk (`rivven.testing.files`). An open file has no cursor and may be used from several threads. Every
failure is an OSError, and the caller decides what it means.

The module has four parts, in this order:

1. The interfaces `File` and `Files`.
2. `OsFile` and `OsFiles`, which implement them with system calls.
3. `FileCache`, which keeps recently used files open, so that ten thousand partitions need only a few
   descriptors. A `FileRef` names a file in it, and a `Loan` keeps one open for a response.
4. Wrappers that each add one behaviour to other `Files`. `SyncGuardedFiles` reports every failed sync.
   `SharingFiles` closes cached files when no descriptor is free, and `PatientFiles` also waits for one.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import mmap
import os
import sys
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

from rivven.log.descriptor_shortage import is_shortage, with_retries
from rivven.log.syncfs import load_syncfs
from rivven.records.uninitialized_buffers import uncleared
from rivven_keys.files import OPEN_FLAGS, FileStatus, file_status, path_exists
from rivven_keys.files import Buffer as Buffer
from rivven_keys.files import Lock as Lock
from rivven_keys.files import OpenMode as OpenMode
from rivven_shared.symlinks import real_path

NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT})
"""The errors of a write to a full disk. The disk is healthy and may have room again later."""

_NOT_OPENED = frozenset({errno.ENOENT, errno.ENOTDIR, errno.EACCES})
"""The errors of a directory sync which mean that the directory could not be opened, so that no sync began and
nothing was lost. A deletion may just have renamed it.
"""


OPEN_RETRIES_MAX = 8
"""The attempts to open a file when no descriptor is free. Each closes half of the cached files, so eight
empty the cache.
"""


VECTORS_MAX = 1024
"""Buffers per positioned write: Linux' IOV_MAX, the kernel refuses more."""
_CALL_BYTES = 1 << 20
"""Most bytes per write call.

From 2 MiB on, ext4 uses huge pages, which a virtual machine often must request from its host. 14 MB were
written at 400 MB/s in one call, and at 4,000 MB/s in calls of 1 MiB.
"""


class File(Protocol):
    """An open file. It closes with its last reference, so it stays open while any thread uses it."""

    def read(self, size: int, position: int) -> bytes:
        """At most `size` bytes from `position`; fewer only at the end of the file."""
        ...

    def read_into(self, buffer: memoryview, position: int) -> int:
        """Like `read`, but fills `buffer`, and returns the number of bytes."""
        ...

    def read_cached(self, size: int, position: int) -> memoryview | None:
        """Like `read`, but only from the page cache: maybe fewer bytes, or None if uncached or unknown."""
        ...

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        """Write at most VECTORS_MAX buffers one after another; returns the bytes written, possibly fewer."""
        ...

    def truncate(self, size: int) -> None:
        """Truncate the file to `size` bytes."""
        ...

    def allocate(self, position: int, size: int) -> bool:
        """Reserve blocks for `size` bytes from a position on, without changing the size of the file;
        `truncate` frees them. Returns False if there is no room for them, or the file system cannot do it."""
        ...

    def sync(self) -> None:
        """Return once content and size are on stable storage."""
        ...

    def size(self) -> int:
        """Bytes in the file."""
        ...

    def forget_cached(self, position: int) -> None:
        """Drop clean cached pages from `position` on, so that the next read comes from the disk (a hint)."""
        ...


class Files(Protocol):
    """The operations on the paths of a file system.

    Paths are absolute or relative to the working directory.
    """

    def open(self, path: str, mode: OpenMode) -> File: ...

    def list(self, directory: str) -> list[str]:
        """Names in a directory, in no order."""
        ...

    def exists(self, path: str) -> bool:
        """False only if the name is certainly absent. Raises OSError if that cannot be seen."""
        ...

    def status(self, path: str) -> FileStatus: ...

    def real_path(self, path: str) -> str:
        """The file that a write to `path` must replace: a symbolic link's target, or else `path` itself."""
        ...

    def size(self, path: str) -> int:
        """Bytes of a file, without opening it."""
        ...

    def modified_ms(self, path: str) -> int:
        """When a file was last written."""
        ...

    def set_modified_ms(self, path: str, time_ms: int) -> None: ...

    def make_directory(self, path: str) -> None:
        """Creates one directory, readable only by its owner. The parent must exist, and the directory itself
        must not.
        """
        ...

    def link(self, source: str, target: str) -> None:
        """Give the file `source` the further name `target`, which must not exist."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Replace `target` by `source`, atomically. Durable once both directories are synced."""
        ...

    def remove(self, path: str) -> None:
        """Unlink one file."""
        ...

    def remove_directory(self, path: str) -> None:
        """Remove an empty directory."""
        ...

    def sync_directory(self, path: str) -> None:
        """Return once the names in this directory are on stable storage."""
        ...

    def watch(self, path: str) -> None:
        """Start tracking write errors on the file system of `path`, so that `sync_all` reports them."""
        ...

    def sync_all(self, path: str) -> bool:
        """Sync the whole file system of `path` with syncfs. Returns False, and syncs nothing, where syncfs
        cannot report errors."""
        ...

    def free_bytes(self, path: str) -> int:
        """Bytes an ordinary user may still allocate on the file system of `path`."""
        ...

    def disk_of(self, path: str) -> int:
        """The id of the file system that `path` is on, or would be on if it were created."""
        ...

    def lock(self, path: str) -> Lock | None:
        """Take an exclusive lock on a file, created if missing; None when another process holds it."""
        ...


def _linux_call(names: Sequence[str], *argument_types: type) -> Callable[..., None] | None:
    """Returns the first of these functions that the C library has, wrapped to raise OSError. None except on
    Linux.
    """
    if sys.platform != "linux":
        return None
    library = ctypes.CDLL(None, use_errno=True)
    found = next((getattr(library, name) for name in names if hasattr(library, name)), None)
    if found is None:
        return None
    found.argtypes = (ctypes.c_int, *argument_types)

    def call(fd: int, *arguments: int) -> None:
        while found(fd, *arguments) != 0:
            code = ctypes.get_errno()
            if code != errno.EINTR:
                raise OSError(code, os.strerror(code))

    return call


def load_fallocate() -> Callable[[int, int, int], None] | None:
    """Linux' fallocate(2) with FALLOC_FL_KEEP_SIZE, which Python does not offer; None on other systems."""
    call = _linux_call(("fallocate64", "fallocate"), ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return call and (lambda fd, position, size: call(fd, _KEEP_SIZE, position, size))


_KEEP_SIZE = 1
_NOWAIT = getattr(os, "RWF_NOWAIT", 0) if hasattr(os, "preadv") else 0
_FULLFSYNC = getattr(fcntl, "F_FULLFSYNC", None)
_NO_FULLFSYNC = frozenset({errno.ENOTSUP, errno.ENOTTY, errno.EINVAL})
"""How a volume without F_FULLFSYNC answers, such as a network share. It has nothing stronger than fsync."""
_FALLOCATE = load_fallocate()
_SYNC_FILE_RANGE = _linux_call(("sync_file_range",), ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
_RANGE_WRITE = 2
_NOT_OFFERED = frozenset({errno.ENOSYS, errno.EPERM, errno.EINVAL, errno.EOPNOTSUPP})
_WOULD_BLOCK = frozenset({errno.EAGAIN, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})


def load_page_check() -> Callable[[int, int, int], bool] | None:
    """Returns a mincore(2) test of whether a range of a file is cached, or None except on 64-bit Linux.

    cachestat(2) needs no mapping, but it also counts pages that the disk is still filling.
    """
    if sys.platform != "linux" or sys.maxsize < 2**32:
        return None
    library = ctypes.CDLL(None)
    address = ctypes.c_ssize_t  # It is signed, so that MAP_FAILED reads as -1.
    map_file = library.mmap
    map_file.argtypes = (address, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64)
    map_file.restype = address
    mincore = library.mincore
    mincore.argtypes = (address, ctypes.c_size_t, ctypes.c_char_p)
    unmap = library.munmap
    unmap.argtypes = (address, ctypes.c_size_t)

    def cached(fd: int, size: int, position: int) -> bool:
        before = position % mmap.PAGESIZE
        size += before
        start = map_file(0, size, 0, mmap.MAP_SHARED, fd, position - before)  # No access, so no page fault.
        if start == -1:
            return False
        # mincore fills one byte for each page, which is 0 if the page is not cached.
        pages = (ctypes.c_char * (-(-size // mmap.PAGESIZE)))()
        failed = mincore(start, size, pages)
        unmap(start, size)
        return not failed and 0 not in pages.raw

    return cached


_PAGES_CACHED = load_page_check()


def read_and_copy(file: File, buffer: memoryview, position: int) -> int:
    """Implements `File.read_into` by `File.read`."""
    data = file.read(len(buffer), position)
    buffer[: len(data)] = data
    return len(data)


class OsFile:
    """A file descriptor, closed with its last reference."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def __del__(self, _close=os.close) -> None:  # type: ignore[no-untyped-def]  # bound early: needed at exit
        _close(self._fd)

    def read(self, size: int, position: int) -> bytes:
        first = os.pread(self._fd, size, position)
        if len(first) == size or not first:
            return first
        parts = [first]
        got = len(first)
        while got < size:
            part = os.pread(self._fd, size - got, position + got)
            if not part:
                break
            parts.append(part)
            got += len(part)
        return b"".join(parts)

    def read_into(self, buffer: memoryview, position: int) -> int:
        if not hasattr(os, "preadv"):  # A Python that was built for an old C library lacks it.
            return read_and_copy(self, buffer, position)
        got = 0
        while got < len(buffer) and (count := os.preadv(self._fd, (buffer[got:],), position + got)):
            got += count
        return got

    def read_cached(self, size: int, position: int) -> memoryview | None:
        if not _NOWAIT:
            # A Python that was built for an old C library lacks the flag, as those of conda do.
            return memoryview(self.read(size, position)) if self.is_cached(size, position) else None
        buffer = uncleared(size)
        try:
            got = os.preadv(self._fd, (buffer,), position, _NOWAIT)
        except OSError as error:
            if error.errno in _WOULD_BLOCK:
                return None
            raise
        return memoryview(buffer)[:got]

    def is_cached(self, size: int, position: int) -> bool:
        """Whether the page cache has all these bytes now; False if the system cannot tell."""
        return _PAGES_CACHED is not None and _PAGES_CACHED(self._fd, size, position)

    def send_cached(self, socket: int, size: int, position: int) -> int:
        """Hand cached pages to a socket without a copy. Returns the bytes that it took, or 0 if they must be
        read instead. Raises BlockingIOError if the socket is full.

        sendfile(2) would wait for the disk, so the pages are checked before each call.
        """
        if not self.is_cached(size, position):
            return 0
        try:
            return os.sendfile(socket, self._fd, position, size)
        except OSError as error:
            if error.errno in _NOT_OFFERED:
                return 0
            raise

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        if len(buffers) == 1 and len(buffers[0]) <= _CALL_BYTES:
            return os.pwrite(self._fd, buffers[0], position)
        written = 0
        for group in _split_into_syscalls(buffers):
            try:
                count = os.pwritev(self._fd, group, position + written)
            except OSError:
                if not written:
                    raise
                return written  # a short write; the error comes with writing the rest
            written += count
            if count != sum(map(len, group)):
                break
        return written

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def allocate(self, position: int, size: int) -> bool:
        if _FALLOCATE is None:
            return False
        try:
            _FALLOCATE(self._fd, position, size)
        except OSError:
            return False
        return True

    def sync(self) -> None:
        _sync_data(self._fd)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def forget_cached(self, position: int) -> None:
        if hasattr(os, "posix_fadvise"):
            # The kernel keeps pages that the range covers only in part.
            os.posix_fadvise(self._fd, position & -mmap.PAGESIZE, 0, os.POSIX_FADV_DONTNEED)


def start_write_back(files: Iterable[object], position: int = 0, size: int = 0) -> None:
    """Start write-back for all these files at once, before they are synced one by one. Raises OSError.

    This makes nothing durable. The call does not wait, so the following sync still reports any write error.
    It covers `size` bytes from `position`; a size of 0 reaches to the end.
    """
    for file in map(os_file, files):
        if _SYNC_FILE_RANGE is not None and file is not None:
            try:
                _SYNC_FILE_RANGE(file._fd, position, size, _RANGE_WRITE)
            except OSError as error:
                if error.errno not in _NOT_OFFERED:  # Sandboxes refuse calls that they do not know.
                    raise


def _split_into_syscalls(buffers: Sequence[Buffer]) -> Iterator[list[Buffer]]:
    """Groups the buffers of a write into system calls of at most `_CALL_BYTES`, splitting large buffers."""
    group: list[Buffer] = []
    room = _CALL_BYTES
    for buffer in buffers:
        rest = memoryview(buffer)
        while rest:
            part, rest = rest[:room], rest[room:]
            group.append(part)
            room -= len(part)
            if not room:
                yield group
                group, room = [], _CALL_BYTES
    if group:
        yield group


class OsFiles:
    """The real file system. Files are 0600 and directories 0700: topics hold other people's data."""

    def __init__(self) -> None:
        self._syncfs = load_syncfs()
        self._watched: dict[str, int] = {}

    def open(self, path: str, mode: OpenMode) -> File:
        return OsFile(os.open(path, OPEN_FLAGS[mode] | os.O_CLOEXEC, 0o600))

    def list(self, directory: str) -> list[str]:
        return os.listdir(directory)

    def exists(self, path: str) -> bool:
        return path_exists(path)

    def status(self, path: str) -> FileStatus:
        return file_status(path)

    def real_path(self, path: str) -> str:
        return real_path(path)

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def modified_ms(self, path: str) -> int:
        return os.stat(path).st_mtime_ns // 1_000_000

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        os.utime(path, ns=(time_ms * 1_000_000,) * 2)

    def make_directory(self, path: str) -> None:
        os.mkdir(path, 0o700)

    def link(self, source: str, target: str) -> None:
        os.link(source, target)

    def rename(self, source: str, target: str) -> None:
        os.replace(source, target)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def remove_directory(self, path: str) -> None:
        os.rmdir(path)

    def sync_directory(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def watch(self, path: str) -> None:
        # Keep one descriptor from the start. A later one would miss errors already reported to others.
        if self._syncfs is not None and path not in self._watched:
            self._watched[path] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def __del__(self, _close=os.close) -> None:  # type: ignore[no-untyped-def]
        for fd in self._watched.values():
            _close(fd)

    def sync_all(self, path: str) -> bool:
        if self._syncfs is None:
            return False
        self.watch(path)
        return self._syncfs(self._watched[path])

    def free_bytes(self, path: str) -> int:
        stat = os.statvfs(path)
        return stat.f_bavail * stat.f_frsize

    def disk_of(self, path: str) -> int:
        while not path_exists(path) and path not in ("", "/"):
            path = os.path.dirname(path)
        return os.stat(path or ".").st_dev

    def lock(self, path: str) -> Lock | None:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(fd)
            if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
                return None
            raise
        return _OsLock(fd)


class _OsLock:
    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def release(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


def _sync_data(fd: int) -> None:
    if _FULLFSYNC is None:
        os.fdatasync(fd)
        return
    try:
        fcntl.fcntl(fd, _FULLFSYNC)  # macOS: fsync does not reach the medium
    except OSError as error:
        # After any other error a second sync could succeed although the data is lost.
        if error.errno not in _NO_FULLFSYNC:
            raise
        os.fsync(fd)


class FileRef:
    """The name of a file that is opened when needed. Its identity, not its path, is the key of the cache."""

    __slots__ = ("dropped", "path", "pinned")

    def __init__(self, path: str) -> None:
        self.path = path
        self.dropped = False
        """The cache sets this once the file is deleted or replaced, and then keeps it open no longer."""
        self.pinned: File | None = None
        """An open file that the cache returns instead of opening the path. A rewritten segment needs it while
        its path still names the old file.
        """


class Loan:
    """Keeps a file open for unsent responses. The loan ends when its last reference is dropped."""

    __slots__ = ("__weakref__", "file")

    def __init__(self, file: OsFile) -> None:
        self.file = file


class FileCache:
    """An LRU cache of at most `capacity` open files. Lent files count, and may take at most half of it."""

    def __init__(self, files: Files, capacity: int) -> None:
        self._files = files
        self._capacity = max(1, capacity)
        self._open: OrderedDict[FileRef, File] = OrderedDict()
        self._lent: weakref.WeakValueDictionary[int, Loan] = weakref.WeakValueDictionary()
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._open)

    def get(self, ref: FileRef, mode: OpenMode = "write") -> File:
        """Returns the open file for `ref`, and opens it if it is not cached. Raises OSError."""
        pinned = ref.pinned
        if pinned is not None:
            return pinned
        try:  # Each step is atomic, so a hit needs no lock.
            self._open.move_to_end(ref)
            return self._open[ref]
        except KeyError:
            pass
        return self._cache_file(ref, self.retrying(lambda: self._files.open(ref.path, mode)))

    def lend(self, file: OsFile) -> Loan | None:
        """Keep a file open for a response, even if it is deleted or replaced. None if too many are lent."""
        loan = self._lent.get(id(file))
        if loan is None and len(self._lent) < self._capacity // 2:
            with self._lock:
                loan = self._lent[id(file)] = Loan(file)
                self._make_room()
        return loan

    def retrying[T](self, use: Callable[[], T]) -> T:
        """Call `use`. If no descriptor is free, close cached files and try again. Raises OSError."""
        for _ in range(OPEN_RETRIES_MAX):
            try:
                return use()
            except OSError as error:
                if not is_shortage(error):
                    raise
                self._shrink()
        return use()

    def drop(self, ref: FileRef) -> None:
        """Evict a deleted or replaced file permanently, because an open file keeps its disk space.

        A later read opens the file only for that read.
        """
        with self._lock:
            ref.dropped = True
            self._open.pop(ref, None)

    def clear(self) -> None:
        with self._lock:
            self._open.clear()

    def _cache_file(self, ref: FileRef, file: File) -> File:
        with self._lock:
            if ref.dropped:  # Another thread has dropped it meanwhile.
                return file
            file = self._open.setdefault(ref, file)
            self._make_room()
        return file

    def _make_room(self) -> None:
        if len(self._open) + len(self._lent) > self._capacity:
            self._open.popitem(last=False)

    def _shrink(self) -> None:
        with self._lock:
            for _ in range((len(self._open) + 1) // 2):
                self._open.popitem(last=False)


class WrappedFiles:
    """Passes every call on to other `Files`. A subclass changes some."""

    def __init__(self, files: Files) -> None:
        self._files = files

    def open(self, path: str, mode: OpenMode) -> File:
        return self._files.open(path, mode)

    def list(self, directory: str) -> list[str]:
        return self._files.list(directory)

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def status(self, path: str) -> FileStatus:
        return self._files.status(path)

    def real_path(self, path: str) -> str:
        return self._files.real_path(path)

    def size(self, path: str) -> int:
        return self._files.size(path)

    def modified_ms(self, path: str) -> int:
        return self._files.modified_ms(path)

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        self._files.set_modified_ms(path, time_ms)

    def make_directory(self, path: str) -> None:
        self._files.make_directory(path)

    def link(self, source: str, target: str) -> None:
        self._files.link(source, target)

    def rename(self, source: str, target: str) -> None:
        self._files.rename(source, target)

    def remove(self, path: str) -> None:
        self._files.remove(path)

    def remove_directory(self, path: str) -> None:
        self._files.remove_directory(path)

    def sync_directory(self, path: str) -> None:
        self._files.sync_directory(path)

    def watch(self, path: str) -> None:
        self._files.watch(path)

    def sync_all(self, path: str) -> bool:
        return self._files.sync_all(path)

    def free_bytes(self, path: str) -> int:
        return self._files.free_bytes(path)

    def disk_of(self, path: str) -> int:
        return self._files.disk_of(path)

    def lock(self, path: str) -> Lock | None:
        return self._files.lock(path)


class WrappedFile:
    """Passes every call on to another `File`. A subclass changes some."""

    __slots__ = ("_file", "_path")

    def __init__(self, file: File, path: str) -> None:
        self._file = file
        self._path = path

    def read(self, size: int, position: int) -> bytes:
        return self._file.read(size, position)

    def read_into(self, buffer: memoryview, position: int) -> int:
        return self._file.read_into(buffer, position)

    def read_cached(self, size: int, position: int) -> memoryview | None:
        return self._file.read_cached(size, position)

    def write(self, buffers: Sequence[Buffer], position: int) -> int:
        return self._file.write(buffers, position)

    def truncate(self, size: int) -> None:
        self._file.truncate(size)

    def allocate(self, position: int, size: int) -> bool:
        return self._file.allocate(position, size)

    def sync(self) -> None:
        self._file.sync()

    def size(self) -> int:
        return self._file.size()

    def forget_cached(self, position: int) -> None:
        self._file.forget_cached(position)


def os_file(file: object) -> OsFile | None:
    """The file of the operating system behind any wrappers, or None for a simulated one."""
    while isinstance(file, WrappedFile):
        file = file._file
    return file if isinstance(file, OsFile) else None


SyncListener = Callable[[str, OSError], None]
"""Gets the path and the error of a failed sync, on the thread that made the call."""


class SyncGuardedFiles(WrappedFiles):
    """Wraps `Files`, and calls the listener `failed` for every failed sync before its caller gets the error,
    so that no caller can hide one.

    The kernel reports a lost write only once, and syncfs reports those of any file. ENOSPC and EDQUOT count
    too: from a sync, they mean that pages were dropped.
    """

    def __init__(self, files: Files, failed: SyncListener) -> None:
        super().__init__(files)
        self._failed = failed

    def open(self, path: str, mode: OpenMode) -> File:
        return _SyncGuardedFile(self._files.open(path, mode), path, self._failed)

    def sync_directory(self, path: str) -> None:
        self._sync(self._files.sync_directory, path)

    def sync_all(self, path: str) -> bool:
        return self._sync(self._files.sync_all, path)

    def _sync[T](self, sync: Callable[[str], T], path: str) -> T:
        try:
            return sync(path)
        except OSError as error:
            if not is_shortage(error) and error.errno not in _NOT_OPENED:
                self._failed(path, error)
            raise


class _SyncGuardedFile(WrappedFile):
    __slots__ = ("_failed",)

    def __init__(self, file: File, path: str, failed: SyncListener) -> None:
        super().__init__(file, path)
        self._failed = failed

    def sync(self) -> None:
        try:
            self._file.sync()
        except OSError as error:
            self._failed(self._path, error)
            raise


class SharingFiles(WrappedFiles):
    """Wraps `Files`, and closes cached files when a call finds no free descriptor.

    `one_disk` says that all logs are on the data directory's file system. Otherwise one syncfs would not
    cover them, so `sync_all` returns False.
    """

    def __init__(self, files: Files, cache: FileCache, *, one_disk: bool = True) -> None:
        super().__init__(files)
        self._cache = cache
        self._one_disk = one_disk

    def open(self, path: str, mode: OpenMode) -> File:
        return self._cache.retrying(lambda: self._files.open(path, mode))

    def list(self, directory: str) -> list[str]:
        return self._cache.retrying(lambda: self._files.list(directory))

    def sync_directory(self, path: str) -> None:
        self._cache.retrying(lambda: self._files.sync_directory(path))

    def watch(self, path: str) -> None:
        self._cache.retrying(lambda: self._files.watch(path))

    def sync_all(self, path: str) -> bool:
        return self._one_disk and self._files.sync_all(path)

    def lock(self, path: str) -> Lock | None:
        return self._cache.retrying(lambda: self._files.lock(path))


class PatientFiles(SharingFiles):
    """Wraps `Files` for use on a thread: a call that finds no free file descriptor waits for one instead of
    failing.
    """

    def open(self, path: str, mode: OpenMode) -> File:
        return with_retries(lambda: super(PatientFiles, self).open(path, mode))

    def list(self, directory: str) -> list[str]:
        return with_retries(lambda: super(PatientFiles, self).list(directory))

    def sync_directory(self, path: str) -> None:
        with_retries(lambda: super(PatientFiles, self).sync_directory(path))
