"""Warns at the start about problems of the machine or container. No check here fails the start."""

from __future__ import annotations

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path

from rivven.api.produce_memory import pool_bytes
from rivven.clock import Clock
from rivven.config.models import Config
from rivven.log.compaction.compactor import QUICK_BUFFER_BYTES
from rivven.log.identity import READ_ONLY_HINT
from rivven.workers.pool import CLIENT_PROCESSES_MAX

OWN_MEMORY_BYTES = 256 << 20
"""An allowance for the interpreter, its buffers, and a modest number of connections and partitions."""

WORKER_MEMORY_BYTES = 48 << 20
"""An allowance for one worker process, apart from a cleaner's key map."""

CLEANERS = 2
"""One worker process runs the quick passes of compaction, and one the slow ones."""

DESCRIPTORS_MIN = 1024
"""The file descriptor limit from which `client_limits.connections_max` can leave the log all that it needs.
"""

CLOCK_SLACK_SECONDS = 60
EARLIEST_TIME = 1_735_689_600
"""The start of 2025. A clock that shows less has never been set."""

_log = logging.getLogger("rivven.app")


def warn_about_host(
    config: Config, descriptors: int, clock: Clock, processes: int, *, first: bool = True
) -> None:
    """Log the host's problems, before any write to the data directory. `first`: the first process."""
    for problem in (
        _memory_problem(config, processes),
        _descriptor_problem(descriptors),
        clock_problem(config.data_dir, clock.now_ms() / 1000),
        key_store_problem(config) if first else None,
    ):
        if problem is not None:
            _log.warning("%s", problem)


def memory_limit(root: Path = Path("/")) -> int | None:
    """Returns the lowest memory limit of this process's cgroup and its ancestors (v1 or v2), or None."""
    return min((limit for _, limit in _memory_limited_cgroups(root)), default=None)


def available_memory(root: Path = Path("/")) -> int | None:
    """Returns how much more memory the limits of `memory_limit` allow, or None. The page cache gives way."""
    rooms = []
    for folder, limit in _memory_limited_cgroups(root):
        with suppress(OSError, ValueError):
            used = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
            rooms.append(limit - int(used.get("anon") or used.get("total_rss") or 0))
    return min(rooms, default=None)


def _memory_limited_cgroups(root: Path) -> list[tuple[Path, int]]:
    """Returns the folder and the limit of each cgroup that limits this process's memory."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return []
    found = []
    for line in lines:
        controller, _, path = line.partition(":")[2].partition(":")
        if name := {"": "memory.max", "memory": "memory.limit_in_bytes"}.get(controller):
            own = Path(path.lstrip("/"))
            for group in (own, *own.parents):
                folder = root / "sys/fs/cgroup" / controller / group
                with suppress(OSError, ValueError):  # Without a limit, the file is missing or says "max".
                    found.append((folder, int((folder / name).read_text())))
    return found


def memory_needed(config: Config) -> int:
    """The memory of one broker process and its workers, with all budgets in use at once."""
    requests = config.limits.request_memory_bytes
    budgets = requests + pool_bytes(requests) + config.limits.response_memory_bytes
    key_map = config.broker["log.cleaner.dedupe.buffer.size"]
    assert isinstance(key_map, int)
    key_maps = key_map + min(key_map, QUICK_BUFFER_BYTES)
    workers = (CLEANERS + CLIENT_PROCESSES_MAX) * WORKER_MEMORY_BYTES + key_maps
    return OWN_MEMORY_BYTES + budgets + workers


def _memory_problem(config: Config, processes: int) -> str | None:
    limit = memory_limit()
    needed = processes * memory_needed(config)
    if limit is None or limit >= needed:
        return None
    return (
        f"the memory limit is {limit >> 20} MiB, but under load this broker may need {needed >> 20} MiB:"
        " raise the limit, or lower limits.request_memory_bytes, limits.response_memory_bytes and"
        " log.cleaner.dedupe.buffer.size"
    )


def _descriptor_problem(limit: int) -> str | None:
    if not 0 < limit < DESCRIPTORS_MIN:
        return None
    return (
        f"only {limit} files may be open, so writes to many partitions can fail:"
        f" raise the limit to {DESCRIPTORS_MIN} or more (ulimit -n, LimitNOFILE)"
    )


def clock_problem(data_dir: Path, now: float) -> str | None:
    advice = "set it, because certificates, tokens and retention depend on it"
    if now < EARLIEST_TIME:
        return f"the clock shows a year before 2025: {advice}"
    with suppress(OSError):
        if (behind := data_dir.stat().st_mtime - now) > CLOCK_SLACK_SECONDS:
            return f"the clock is {behind:.0f} s behind the last change of {data_dir}: {advice}"
    return None


def key_store_problem(config: Config) -> str | None:
    """Returns a warning if a key store is in use and is on the same volume as the data."""
    encryption = config.storage.encryption
    store = encryption.key_directory_of(config.data_dir)
    in_use = encryption.enabled or os.path.exists(store / "secrets")
    if config.dev or not in_use or _volume_of(store) != _volume_of(config.data_dir):
        return None
    return (
        f"the key store {store} is on the same volume as the data, so a snapshot or a stolen disk has both,"
        " and shredding does not reach such copies: move it to another volume, and name it in"
        " storage.encryption.key_directory"
    )


def _volume_of(path: Path) -> int | None:
    """The device on which a directory is, or would be created."""
    real = Path(os.path.realpath(path))
    for folder in (real, *real.parents):
        with suppress(OSError):
            return folder.stat().st_dev
    return None


def volume_hint(data_dir: Path) -> str | None:
    """Why this process may not write to the directory or create it, if the reason can be seen."""
    for path in (data_dir, *data_dir.parents):
        try:
            found, flags = path.stat(), os.statvfs(path).f_flag
        except OSError:
            continue
        if flags & os.ST_RDONLY:
            return f"{path} is on a read-only file system: {READ_ONLY_HINT}"
        if os.access(path, os.R_OK | os.W_OK | os.X_OK):
            return None
        return (
            f"{path} belongs to {found.st_uid}:{found.st_gid} with mode {stat.S_IMODE(found.st_mode):o}, and"
            f" the broker runs as {os.geteuid()}:{os.getegid()}: give it {data_dir} (chown and chmod 700;"
            " in a pod, securityContext.fsGroup)"
        )
    return None
