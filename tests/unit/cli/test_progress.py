"""The line about long work: for people at a terminal, and gone afterwards."""

from __future__ import annotations

import io

import pytest

from rivven_cli import progress
from rivven_cli.progress import Progress


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_progress_line_appears_only_on_a_terminal_and_is_erased_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(progress, "QUIET_S", 0)
    monkeypatch.setattr(progress, "EVERY_S", 0)
    for stream, shown in ((Screen(), True), (io.StringIO(), False)):
        monkeypatch.setattr("sys.stderr", stream)
        with Progress("records") as line:
            line.update(12_000, 50_000)
        assert ("12,000 of 50,000 records" in stream.getvalue()) == shown
        assert stream.getvalue().endswith("\r\x1b[K") == shown


def test_cli_shows_no_progress_line_for_quick_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = Screen()
    monkeypatch.setattr("sys.stderr", screen)
    monkeypatch.setattr(progress, "QUIET_S", 3600)
    with Progress("records") as line:
        line.update(1)
    assert screen.getvalue() == ""
