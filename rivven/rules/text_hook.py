"""The callback through which a walker passes strings to pattern matching."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import i64


class TextHook:
    """Receives the strings and numbers that no field mask covers, for pattern masks and PII detection."""

    matched: bool = False
    """Whether a pattern matched the last string. If that string is a field name, reports must not show it."""

    @abstractmethod
    def text(self, text: bytes, field: str) -> bytes | None:
        """Returns the replacement for a string or bytes value, or None if it is unchanged."""

    def is_clear(self, start: i64, end: i64) -> bool:
        """Whether no pattern matches in `data[start:end]`, where `data` is what `Walker.walk` was given. A
        text that has exactly these bytes then need not be passed to `text` or `number`.
        """
        return False

    def harmless_name(self, name: bytes) -> str | None:
        """Returns the name of a JSON member as reports show it, if it need not be passed to `text`."""
        return None

    @abstractmethod
    def number(self, digits: bytes, field: str) -> bool:
        """Whether a number in a record, given as decimal text, must be masked by replacing it with zero."""
