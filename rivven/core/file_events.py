"""One thread that receives the system's events for all watched directories and wakes their listeners.

It does not say what changed. It watches only directories that a listener has just found on a local file
system, because watchfiles holds the interpreter's lock while it adds one, and a network mount may hang.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import os
import threading
from types import SimpleNamespace

from rivven.core.tasks import wait_for_event
from rivven.core.watched_directories import WatchedDirectory

START_S = 2.0
"""Files are polled for this long at first, so that the start of the broker need not import watchfiles."""

RETRY_S = 60.0
"""The pause after events have failed, for example because `fs.inotify.max_user_instances` is used up."""

PAUSE_S = 0.25
"""The pause before another set of directories is watched. Files are polled meanwhile."""

STEP_MS = 50
"""How often the thread collects events, and how long it must be quiet before they are reported."""

DEBOUNCE_MS = 100
"""Events that keep coming are reported after this time."""

END_S = 1.0
"""How long the process waits for the thread, which must have left native code before Python exits."""

_log = logging.getLogger("rivven.files")


class FileEvents:
    """Events of directories for any number of listeners, by one thread and one instance of inotify.

    The thread runs while there is a listener. If events are unavailable, `is_watching` is False.
    """

    def __init__(self, start_s: float = START_S, retry_s: float = RETRY_S, pause_s: float = PAUSE_S) -> None:
        self._start_s = start_s
        self._retry_s = retry_s
        self._pause_s = pause_s
        self._lock = threading.Lock()
        self._listeners: set[EventListener] = set()
        self._told: frozenset[WatchedDirectory] = frozenset()
        self._changed = threading.Event()
        """Set when the set of directories to watch has changed, or when the thread must end."""
        self._ending = threading.Event()
        self._thread: threading.Thread | None = None
        self._at_exit = False
        self._failing = False

    def listener(self) -> EventListener:
        """A listener for the running loop, without directories yet. Use it as a context manager."""
        return EventListener(self)

    def is_watching(self, directories: frozenset[WatchedDirectory]) -> bool:
        """Whether all of these directories are being watched now, so that their changes cause events."""
        return bool(directories) and directories <= self._told

    def listen(self, listener: EventListener) -> None:
        """Tell the thread that the directories of this listener have changed."""
        with self._lock:
            if listener.directories:
                self._listeners.add(listener)
            else:
                self._listeners.discard(listener)
            if self._thread is None and self._listeners and not self._ending.is_set():
                self._start()
            self._changed.set()

    def wake_all(self) -> None:
        """Make every listener check its files now."""
        self._wake_listeners(None)

    def _start(self) -> None:
        # A daemon, since a process that fails to stop its watchers must end too.
        thread = threading.Thread(target=self._serve, name="file-events", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # the system refuses another thread
            self._log_failure(error)
            return
        self._thread = thread
        if not self._at_exit:
            self._at_exit = True
            atexit.register(self._end)

    def _end(self) -> None:
        thread = self._thread
        self._ending.set()
        self._changed.set()
        if thread is not None:
            thread.join(END_S)

    def _serve(self) -> None:
        self._ending.wait(self._start_s)
        while (wanted := self._wanted_directories()) is not None:
            try:
                self._watch(wanted)
            except FileNotFoundError:
                pass  # a directory has just gone, and its listener is about to notice
            except BaseException as error:  # noqa: BLE001 - a panic in native code is not an Exception
                self._log_failure(error)
                self._changed.wait(self._retry_s)
            self._ending.wait(self._pause_s)

    def _wanted_directories(self) -> frozenset[WatchedDirectory] | None:
        """The directories of all listeners, or None if the thread must end."""
        with self._lock:
            self._changed.clear()
            if self._listeners and not self._ending.is_set():
                return frozenset().union(*(listener.directories for listener in self._listeners))
            self._thread = None
            return None

    def _watch(self, wanted: frozenset[WatchedDirectory]) -> None:
        """Report events until other directories are wanted, or a watched one is moved or removed."""
        import watchfiles

        def should_stop() -> bool:
            if not self._told:  # watchfiles asks for the first time once it watches every directory
                self._told = wanted
                if self._failing:
                    self._failing = False
                    _log.info("the system tells of changed files again")
                self.wake_all()  # files may have changed before it began
            return self._changed.is_set()

        logging.getLogger("watchfiles").setLevel(logging.WARNING)  # The library would log every change.
        directories = {directory.path for directory in wanted}
        try:
            for changes in watchfiles.watch(
                *directories,
                watch_filter=None,
                debounce=DEBOUNCE_MS,
                step=STEP_MS,
                stop_event=SimpleNamespace(is_set=should_stop),
                rust_timeout=0,  # a timeout would discard the events collected so far
                debug=False,
                force_polling=False,
                recursive=False,
                ignore_permission_denied=False,
            ):
                paths = {path for _, path in changes}
                if paths & directories:
                    return
                self._wake_listeners({os.path.dirname(path) for path in paths})
        finally:
            self._told = frozenset()
            self.wake_all()

    def _wake_listeners(self, paths: set[str] | None) -> None:
        """Wake the listeners of these directories, or all listeners for None."""
        with self._lock:
            listeners = list(self._listeners)
        for listener in listeners:
            if paths is None or any(directory.path in paths for directory in listener.directories):
                listener.wake()

    def _log_failure(self, error: BaseException) -> None:
        if not self._failing:
            self._failing = True
            _log.warning("the system does not tell of changed files: %s; they are polled instead", error)


class EventListener:
    """Receives the events for one watcher. It belongs to the loop that made it."""

    def __init__(self, events: FileEvents) -> None:
        self._events = events
        self._loop = asyncio.get_running_loop()
        self._heard = asyncio.Event()
        self.directories: frozenset[WatchedDirectory] = frozenset()

    def __enter__(self) -> EventListener:
        return self

    def __exit__(self, *exception: object) -> None:
        self.listen(frozenset())

    def listen(self, directories: frozenset[WatchedDirectory]) -> None:
        """From now on, receive events for exactly these directories."""
        if directories != self.directories:
            self.directories = directories
            self._events.listen(self)

    @property
    def is_watching(self) -> bool:
        """Whether file system events work for this listener's directories, so that no event means no
        change."""
        return self._events.is_watching(self.directories)

    async def wait_for_change(self, timeout_s: float) -> None:
        """Wait until something may have changed since the last call, or until the timeout."""
        await wait_for_event(self._heard, timeout_s)
        self._heard.clear()

    def wake(self) -> None:
        """Signal that something may have changed. Any thread may call."""
        with contextlib.suppress(RuntimeError):  # its loop is closed
            self._loop.call_soon_threadsafe(self._heard.set)


EVENTS = FileEvents()
"""The process's single `FileEvents`, because Linux gives a user only 128 inotify instances."""
