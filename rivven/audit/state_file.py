"""A small file of JSON in which the audit trail keeps something for the next start.

This driver uses the file seam. Such a file must never prevent a start, so an unusable one counts as missing.
"""

from __future__ import annotations

import json
import logging
import posixpath
import threading
from typing import Final

import msgspec

from rivven.log import framed_file
from rivven.log.files import Files

_log = logging.getLogger("rivven.audit")

VERSION: Final = 1


class StateFile[T]:
    """A framed file with one value of the type `shape`. `loss` tells the operator what follows if it is
    unusable. Its methods block, and any thread may call them.
    """

    def __init__(self, files: Files, path: str, magic: bytes, shape: type[T], loss: str) -> None:
        self.path = path
        self._files = files
        self._magic = magic
        self._shape = shape
        self._loss = loss
        self._stored: T | None = None
        self._writing = threading.Lock()  # A cancelled task's thread may still be writing at the stop.

    def load(self) -> T | None:
        """Returns the value, or None if the file is missing or unusable."""
        try:
            if (found := framed_file.read(self._files, self.path, self._magic, VERSION)) is not None:
                _, payload = found
                self._stored = msgspec.convert(json.loads(bytes(payload)), self._shape)
        except (OSError, ValueError, framed_file.FramedFileDamaged, framed_file.FormatTooNew) as error:
            _log.warning("%s: %s", self._loss, error)
        return self._stored

    def store(self, value: T) -> None:
        """Replaces the file durably, if the value has changed. An empty one needs no file. Raises OSError."""
        with self._writing:
            if value == self._stored or (self._stored is None and not value):
                return
            if not self._files.exists(folder := posixpath.dirname(self.path)):  # The log may lie elsewhere.
                self._files.make_directory(folder)
                self._files.sync_directory(posixpath.dirname(folder))
            # Unlike msgspec, this encoder accepts a name with half a surrogate pair.
            payload = json.dumps(msgspec.to_builtins(value)).encode()
            framed_file.replace(self._files, self.path, framed_file.encode(self._magic, VERSION, payload))
            self._stored = value

    def remove(self) -> None:
        """Removes the file durably, if there is one. Raises OSError."""
        with self._writing:
            if self._files.exists(self.path):
                self._files.remove(self.path)
                self._files.sync_directory(posixpath.dirname(self.path))
            self._stored = None
