"""Lets a test decide how much time has passed for the passwords that brokers hold back."""

from pathlib import Path

_PATCH = """
import os
from rivven.identity.providers.refused_passwords import RefusedPasswords

original = RefusedPasswords.__init__
RefusedPasswords.__init__ = lambda self, _monotonic, *args, **keys: original(
    self, lambda: os.path.getsize({path!r}), *args, **keys
)
"""


class HoldClock:
    """The time in seconds is the size of a file. Give `patch` to each broker."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "hold-clock"
        self._path.touch()
        self.patch = _PATCH.format(path=str(self._path))

    def advance(self, seconds: int) -> None:
        with self._path.open("ab") as file:
            file.write(bytes(seconds))
