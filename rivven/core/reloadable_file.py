"""A file that people edit while the broker runs. Its last valid content stays in effect.

The owner interprets the content. This module reads it, refuses incomplete files, and shows in a metric
whether the content on the disk is in effect.
"""

from __future__ import annotations

from pathlib import Path

from rivven.core.incomplete_files import check_finished
from rivven.telemetry import Metrics
from rivven_shared.file_owners import why_failed


class ReloadableFile:
    """A reloadable file. `key` is the setting that names it, and `none` the content for no entries."""

    def __init__(self, key: str, path: Path, bytes_max: int, none: str, metrics: Metrics) -> None:
        self.path = path
        self._key = key
        self._bytes_max = bytes_max
        self._none = none
        self._metrics = metrics
        self._good = b""
        self._is_refused = False

    def read(self) -> bytes:
        """Read the file. Raises OSError, or ValueError with a reason that follows the file's name."""
        with self.path.open("rb") as file:
            content = file.read(self._bytes_max + 1)
        if len(content) > self._bytes_max:
            raise ValueError(f"the file is larger than {self._bytes_max} bytes")
        check_finished(content, self._good, self._none)
        return content

    def taken(self, content: bytes) -> None:
        """Record that this content is in effect."""
        self._good, self._is_refused = content, False
        self._metrics.followed_file(self._key, refused=False)

    def refused(self) -> None:
        """Record that the file was refused, so that the last valid content stays in effect."""
        self._is_refused = True
        self._metrics.followed_file(self._key, refused=True)

    def problems(self) -> list[str]:
        return [f"{self._key}: {self.path}: the broker's log says why"] if self._is_refused else []


def error_reason(error: OSError | ValueError) -> str:
    """Returns the reason to show for an error of `ReloadableFile.read`."""
    return why_failed(error) if isinstance(error, OSError) else str(error)
