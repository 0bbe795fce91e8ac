"""`make test` does not import a file whose `pytestmark` deselects all of its tests.

That is a third of the files, and each worker would spend seconds on them. `make slow` imports every file.
"""

import re
from pathlib import Path

import pytest

SHORT = "not medium and not slow and not nightly"
"""The marks that `make test` selects by. Any other selection collects every file."""

_LONG = re.compile(r"\npytestmark = (?!.* if )[^#\n]*pytest\.mark\.(medium|slow|nightly)\b")


def is_long(path: Path) -> bool:
    """Whether the file marks all its tests as long, on one line and without a condition."""
    return _LONG.search(path.read_text(encoding="utf-8")) is not None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.option.markexpr == SHORT and collection_path.match("test_*.py") and is_long(collection_path):
        return True
    return None  # False would override `--ignore`.
