"""Who listens to directories is woken by what happens in them, and knows when nobody would wake it."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from rivven.core.file_events import EventListener, FileEvents
from rivven.core.watched_directories import WatchedDirectory
from tests.shipped.threads import NewThreads
from tests.unit.descriptors import open_files
from tests.unit.waiting import until

LONG_S = 20.0
FOREVER_S = 3600.0


def directory(path: Path) -> WatchedDirectory:
    status = path.stat()
    return WatchedDirectory(str(path), status.st_dev, status.st_ino)


def instances() -> int:
    """Of inotify, that this process has."""
    return open_files().count("anon_inode:inotify")


async def hears(listener: EventListener) -> None:
    assert not await silent(listener, LONG_S)


async def quiet(*listeners: EventListener) -> None:
    """Wait until all are told of changes, and what was before is known."""
    await until(lambda: all(listener.is_watching for listener in listeners))
    for listener in listeners:
        while not await silent(listener, 0.2):
            pass


async def silent(listener: EventListener, seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds):
            await listener.wait_for_change(FOREVER_S)
    except TimeoutError:
        return True
    return False


@pytest.fixture
async def events() -> AsyncIterator[FileEvents]:
    threads, earlier = NewThreads("file-events"), instances()
    yield FileEvents(start_s=0.0, retry_s=0.2, pause_s=0.01)
    await until(lambda: not threads.alive())
    await until(lambda: instances() <= earlier)  # which its own thread gives back


@pytest.mark.parametrize("steps", range(6))
async def test_file_event_listener_cancelled_during_an_event_ends(events: FileEvents, steps: int) -> None:
    """Of the loop, between the two. Otherwise the watcher would go on for ever, and the broker with it."""
    with events.listener() as listener:
        hearing = asyncio.create_task(listener.wait_for_change(LONG_S))
        await asyncio.sleep(0.01)
        listener.wake()
        for _ in range(steps):
            await asyncio.sleep(0)
        was_hearing = hearing.cancel()
        await asyncio.wait({hearing})
        assert hearing.cancelled() is was_hearing


@pytest.mark.medium
async def test_file_event_wakes_only_the_listeners_of_its_directory(
    events: FileEvents, tmp_path: Path
) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    with events.listener() as one, events.listener() as other:
        one.listen(frozenset({directory(tmp_path / "a")}))
        other.listen(frozenset({directory(tmp_path / "b")}))
        await quiet(one, other)
        (tmp_path / "a/file").write_text("a")
        await hears(one)
        assert await silent(other, 0.2)


async def test_wake_all_wakes_every_file_event_listener(events: FileEvents, tmp_path: Path) -> None:
    with events.listener() as one, events.listener() as other:
        for listener, name in ((one, "a"), (other, "b")):
            (tmp_path / name).mkdir()
            listener.listen(frozenset({directory(tmp_path / name)}))
        await quiet(one, other)
        events.wake_all()
        await hears(one)
        await hears(other)


async def test_new_file_event_listener_is_woken_once_for_earlier_changes(
    events: FileEvents, tmp_path: Path
) -> None:
    with events.listener() as listener:
        listener.listen(frozenset({directory(tmp_path)}))
        await hears(listener)
        assert listener.is_watching


async def test_all_file_event_listeners_share_one_thread_and_one_inotify_instance(
    events: FileEvents, tmp_path: Path
) -> None:
    threads, earlier = NewThreads("file-events"), instances()
    with events.listener() as one, events.listener() as other:
        for listener, name in ((one, "a"), (other, "b")):
            (tmp_path / name).mkdir()
            listener.listen(frozenset({directory(tmp_path / name)}))
        await until(lambda: one.is_watching and other.is_watching)
        await until(lambda: 0 < instances() <= earlier + 1)
        assert len(threads.alive()) == 1


async def test_file_event_listener_without_directories_starts_no_thread(events: FileEvents) -> None:
    threads = NewThreads("file-events")
    with events.listener() as listener:
        assert not listener.is_watching
        assert not threads.alive()


@pytest.mark.medium
async def test_file_event_listener_adds_a_directory_and_keeps_the_earlier_ones(
    events: FileEvents, tmp_path: Path
) -> None:
    (tmp_path / "later").mkdir()
    with events.listener() as listener:
        listener.listen(frozenset({directory(tmp_path)}))
        await quiet(listener)
        listener.listen(frozenset({directory(tmp_path), directory(tmp_path / "later")}))
        assert not listener.is_watching, "not yet"
        await quiet(listener)
        for path in (tmp_path / "a", tmp_path / "later/a"):
            path.write_text("a")
            await hears(listener)


@pytest.mark.medium
@pytest.mark.parametrize("how", ["moved", "removed", "made anew"])
async def test_file_event_listener_stops_relying_on_events_when_its_directory_is_replaced(
    events: FileEvents, tmp_path: Path, how: str
) -> None:
    place, other = tmp_path / "place", tmp_path / "other"
    place.mkdir()
    other.mkdir()
    with events.listener() as listener, events.listener() as witness:
        listener.listen(frozenset({directory(place)}))
        witness.listen(frozenset({directory(other)}))
        await quiet(listener, witness)
        told: list[bool] = []
        wake = listener.wake
        listener.wake = lambda: (told.append(listener.is_watching), wake())  # type: ignore[method-assign, assignment]
        place.rename(tmp_path / "away") if how == "moved" else place.rmdir()
        if how == "made anew":
            place.mkdir()
        await hears(listener)
        assert told[0] is False, "when it is woken it polls already"
        if how != "made anew":
            await until(lambda: not witness.is_watching)  # nor can the others be told while it is asked for
        place.mkdir(exist_ok=True)
        listener.listen(frozenset({directory(place)}))
        await quiet(listener)
        (place / "a").write_text("a")
        await hears(listener)


@pytest.mark.medium
async def test_non_utf8_file_name_suspends_file_events_for_a_while(
    events: FileEvents, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A real failure of the native part, which knows only names in UTF-8."""
    caplog.set_level(logging.INFO, "rivven.files")
    with events.listener() as listener:
        listener.listen(frozenset({directory(tmp_path)}))
        await quiet(listener)
        (tmp_path / os.fsdecode(b"\xff")).write_text("a")
        await hears(listener)
        await until(lambda: "the system does not tell of changed files" in caplog.text)
        await until(lambda: "the system tells of changed files again" in caplog.text)
        await quiet(listener)
        (tmp_path / "a").write_text("a")
        await hears(listener)
    assert len(caplog.records) == 2


async def test_file_event_listener_whose_loop_is_closed_does_not_affect_others(
    events: FileEvents, tmp_path: Path
) -> None:
    async def leave() -> EventListener:
        left = events.listener()
        left.listen(frozenset({directory(tmp_path)}))
        return left

    left = await asyncio.to_thread(asyncio.run, leave())
    with events.listener() as listener:
        listener.listen(frozenset({directory(tmp_path)}))
        await quiet(listener)
        (tmp_path / "a").write_text("a")
        await hears(listener)
    left.listen(frozenset())
