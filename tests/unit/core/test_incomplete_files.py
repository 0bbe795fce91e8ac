"""A file is taken as meant unless it is empty or the first part of what was there."""

from __future__ import annotations

import pytest

from rivven.core.incomplete_files import Unfinished, check_finished

BEFORE = b"denied:\n  - ann\n  - bobby\n"


@pytest.mark.parametrize("content", [b"", b" \r\n", b"\xef\xbb\xbf", b"\xff\xfe\n\0", b"\0" * 4096])
def test_empty_watched_config_file_is_refused_as_half_written(content: bytes) -> None:
    with pytest.raises(Unfinished, match="is empty; if that is meant, write none"):
        check_finished(content, BEFORE, "none")


@pytest.mark.parametrize("end", [1, 3, len(BEFORE) - 2, len(BEFORE) - 4])
def test_watched_config_file_cut_off_within_a_line_is_refused_as_half_written(end: int) -> None:
    with pytest.raises(Unfinished, match="ends within a line"):
        check_finished(BEFORE[:end], BEFORE, "")


@pytest.mark.parametrize(
    "content",
    [
        BEFORE,
        BEFORE.rstrip(),
        b"denied:\n  - ann\n",
        b"denied:\n  - ann",
        b"denied:\n  - bob",
        BEFORE + b"  - c",
        b"# none",
    ],
)
def test_watched_config_file_saved_by_an_editor_is_accepted_as_complete(content: bytes) -> None:
    check_finished(content, BEFORE, "")
