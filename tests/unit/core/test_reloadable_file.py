"""Whether the content of a followed file is in force is seen in a metric."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.core.reloadable_file import ReloadableFile, error_reason
from rivven.http.metrics_exposition import Exposition
from rivven.telemetry import Metrics


def test_truncated_watched_config_file_is_refused_and_shown_in_a_metric(tmp_path: Path) -> None:
    path, metrics = tmp_path / "names", Metrics()
    file = ReloadableFile("auth.names", path, 20, "`# none`", metrics)
    path.write_bytes(b"ann\nbobby\n")
    file.taken(file.read())
    shown = Exposition(metrics)
    assert b'rivven_followed_file_refused{setting="auth.names"} 0' in shown.render()
    for content, reason in ((b"ann\nbob", "ends within"), (b"", "is empty"), (b"x" * 21, "larger than 20")):
        path.write_bytes(content)
        with pytest.raises(ValueError, match=reason):
            file.read()
    file.refused()
    assert b'rivven_followed_file_refused{setting="auth.names"} 1' in shown.render()


def test_unreadable_watched_config_file_is_reported_with_a_short_reason(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="directory") as caught:
        ReloadableFile("auth.names", tmp_path, 20, "", Metrics()).read()
    assert error_reason(caught.value) == "Is a directory"
