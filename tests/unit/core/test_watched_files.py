"""Changes of content are seen however they are made; anything else is not a change."""

import asyncio
import gc
import os
import threading
import time
from pathlib import Path

import pytest

from rivven.core import watched_files
from rivven.core.watched_files import SETTLE_CHECKS_MAX, SETTLE_S, WatchedFiles
from tests.unit.waiting import until


class Watch:
    def __init__(self, *paths: Path) -> None:
        self.calls = 0
        self.paths = list(paths)
        self.watcher = WatchedFiles("test", lambda: self.paths, self._changed)
        self.watcher.mark()

    def _changed(self) -> None:
        self.calls += 1

    async def look(self) -> int:
        await self.watcher.poll_once()
        return self.calls


async def test_file_watcher_reports_new_content_but_not_a_touch(tmp_path: Path) -> None:
    path = tmp_path / "users.yaml"
    path.write_text("a")
    watch = Watch(path)
    assert await watch.look() == 0
    os.utime(path, (1, 1))
    assert await watch.look() == 0
    path.write_text("b")
    assert await watch.look() == 1
    assert await watch.look() == 1


async def test_file_watcher_reports_rename_removal_and_return(tmp_path: Path) -> None:
    path = tmp_path / "users.yaml"
    path.write_text("a")
    watch = Watch(path)
    other = tmp_path / "other"
    other.write_text("b")
    other.replace(path)
    assert await watch.look() == 1
    path.unlink()
    assert await watch.look() == 2
    path.write_text("b")
    assert await watch.look() == 3


async def test_named_pipe_does_not_block_the_file_watcher(tmp_path: Path) -> None:
    watch = Watch(tmp_path / "pipe")
    os.mkfifo(tmp_path / "pipe")
    assert await asyncio.wait_for(watch.look(), 5) == 1
    (tmp_path / "pipe").unlink()
    assert await watch.look() == 2


async def test_file_watcher_reports_a_kubernetes_style_symlink_swap(tmp_path: Path) -> None:
    for version in ("one", "two"):
        (tmp_path / version).mkdir()
        (tmp_path / version / "tls.crt").write_text(version)
    (tmp_path / "data").symlink_to("one")
    (tmp_path / "tls.crt").symlink_to("data/tls.crt")
    watch = Watch(tmp_path / "tls.crt")
    (tmp_path / "fresh").symlink_to("two")
    (tmp_path / "fresh").replace(tmp_path / "data")
    assert await watch.look() == 1


async def test_file_watcher_reports_a_file_added_to_its_list(tmp_path: Path) -> None:
    watch = Watch()
    (tmp_path / "a").write_text("a")
    watch.paths.append(tmp_path / "a")
    assert await watch.look() == 1


async def test_failing_file_watcher_callback_is_logged_and_the_next_change_is_seen(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "a"
    path.write_text("a")
    calls = []

    async def changed() -> None:
        calls.append(path.read_text())
        raise ValueError("unusable")

    watcher = WatchedFiles("roles", lambda: [path], changed)
    watcher.mark()
    for text in ("bb", "ccc"):  # Sizes differ, because times may not.
        path.write_text(text)
        assert await watcher.poll_once()
    assert calls == ["bb", "ccc"]
    assert "roles changed" in caplog.text
    assert ["roles" in line for line in await watcher.reload()] == [True]
    assert calls == ["bb", "ccc", "ccc"]


async def test_file_watcher_reports_a_file_being_written_once_it_is_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Emptied first and filled in pieces, as editors and shells do it."""
    path = tmp_path / "denied"
    path.write_text("one\n")
    seen: list[str] = []
    stages: list[str] = []

    def before_each_look() -> list[Path]:
        if stages:
            path.write_text(stages.pop(0))
        return [path]

    watcher = WatchedFiles("test", before_each_look, lambda: seen.append(path.read_text()))
    watcher.mark()
    stages += ["", "one\n", "one\ntwo\n"]
    pauses: list[tuple[str, float]] = []

    async def pause(seconds: float) -> None:
        pauses.append((path.read_text(), seconds))

    monkeypatch.setattr(asyncio, "sleep", pause)
    await watcher.poll_once()
    assert pauses == [("", SETTLE_S), ("one\n", SETTLE_S), ("one\ntwo\n", SETTLE_S)]
    assert seen == ["one\ntwo\n"]


async def test_file_watcher_eventually_reports_a_file_that_never_stops_changing(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text("")
    watch = Watch(path)
    path.write_text("x")
    look = asyncio.create_task(watch.look())
    while not look.done():
        with path.open("a") as file:
            file.write("x")
        await asyncio.sleep(SETTLE_S / 5)
        assert path.stat().st_size < 100 * SETTLE_CHECKS_MAX
    assert watch.calls == 1


async def test_file_watcher_compares_content_periodically_even_if_the_metadata_is_unchanged(
    tmp_path: Path,
) -> None:
    """What a network file system says of a file may be old."""
    path = tmp_path / "leaf.crt"
    path.write_text("old")
    calls = []
    watcher = WatchedFiles("test", lambda: [path], lambda: calls.append(1), interval_s=0.25, reread_s=1.0)
    watcher.mark()
    path.write_text("new")
    watcher._signatures = watcher._stat_files()  # the size and times are those it knows
    assert [await watcher.poll_once() for _ in range(5)] == [False, False, False, True, False]
    assert calls == [1]


async def test_file_watcher_reports_a_change_again_if_it_could_not_be_applied(tmp_path: Path) -> None:
    path = tmp_path / "leaf.crt"
    path.write_text("begins tomorrow")
    calls = []
    watcher = WatchedFiles("test", lambda: [path], lambda: calls.append(1), interval_s=0.25, reread_s=0.5)
    watcher.mark()
    assert [await watcher.poll_once() for _ in range(4)] == [False] * 4
    watcher.forget()
    assert [await watcher.poll_once() for _ in range(4)] == [False, True, False, False]


async def test_hanging_file_system_blocks_no_other_file_watcher(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """As an NFS mount does whose server is gone."""
    path = tmp_path / "users.yaml"
    path.write_text("a")
    watch, other = Watch(path), Watch(path)
    answers = threading.Event()
    stat = os.stat

    def hanging(*arguments: object, **named: object) -> os.stat_result:
        if threading.current_thread() is watch.watcher._thread:
            answers.wait()
        return stat(*arguments, **named)  # type: ignore[arg-type]

    monkeypatch.setattr(watched_files.os, "stat", hanging)
    monkeypatch.setattr(watched_files, "HANGS_S", 0.05)
    path.write_text("bb")
    look = asyncio.create_task(watch.look())
    try:
        assert await other.look() == 1, "the loop runs, and so do the others"
        await until(lambda: "the file system does not answer" in caplog.text)
        assert not look.done()
    finally:
        answers.set()
    assert await look == 1, "nothing was missed"


async def test_discarded_file_watcher_leaves_no_thread(tmp_path: Path) -> None:
    watch = Watch(tmp_path / "a")
    await watch.look()
    thread = watch.watcher._thread
    assert thread is not None and thread.daemon
    del watch
    deadline = time.monotonic() + 10
    while thread.is_alive():  # its last look may not be over yet, and is collected with the watcher
        assert time.monotonic() < deadline
        gc.collect()
        thread.join(0.01)
