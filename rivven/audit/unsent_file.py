"""Keeps the events of tenants' audit trails that a stopping node could not store, until its next start.

A stopping node has given up its leaderships, and the other nodes may be stopping too. So only its own disk is
certain to take its last events. This driver uses the file seam.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

from rivven.audit.tenant_chain import Unsent
from rivven.log import framed_file
from rivven.log.files import Files

_log = logging.getLogger("rivven.audit")

UNSENT_NAME: Final = "unsent-audit"
MAGIC: Final = b"RVUA"
VERSION: Final = 1


class FileSealer(Protocol):
    """Encrypts a file if the broker encrypts. `keys.secrets.Secrets` implements it."""

    def seal_file(self, name: str, content: bytes) -> bytes: ...
    def open_file(self, name: str, stored: bytes) -> bytes: ...


class UnsentFile:
    """The unsent events by the stored name of their audit topic. Failures are logged, because a trail must
    prevent neither a start nor a stop.
    """

    def __init__(self, files: Files, folder: str, secrets: FileSealer) -> None:
        self._files = files
        self._folder = folder
        self._path = f"{folder}/{UNSENT_NAME}"
        self._secrets = secrets

    def take(self) -> dict[str, Unsent]:
        """Returns the events and empties the file, so that no crash can have usage billed twice.

        The empty file shows that this node still has events to send.
        """
        try:
            if (found := framed_file.read(self._files, self._path, MAGIC, VERSION)) is None:
                return {}
            content = self._secrets.open_file(UNSENT_NAME, bytes(found[1]))
            unsent = msgspec.convert(json.loads(content), dict[str, Unsent])
            try:
                self._write({})
            except OSError:  # The disk may be full.
                self._remove()
        except (OSError, ValueError, framed_file.FramedFileDamaged, framed_file.FormatTooNew) as error:
            _log.error("%s: the last events of tenants' audit trails are lost: %s", self._path, error)
            return {}
        return unsent

    def store(self, unsent: Mapping[str, Unsent]) -> None:
        """Replaces the file, or removes it if nothing is unsent."""
        try:
            if unsent:
                self._write(unsent)
            elif self._files.exists(self._path):
                self._remove()
        except OSError as error:
            _log.error("%s: cannot keep the unsent events of tenants' audit trails: %s", self._path, error)

    def _write(self, unsent: Mapping[str, Unsent]) -> None:
        # Unlike msgspec, this encoder accepts a name with half a surrogate pair.
        content = json.dumps(msgspec.to_builtins(unsent)).encode()
        payload = self._secrets.seal_file(UNSENT_NAME, content)
        framed_file.replace(self._files, self._path, framed_file.encode(MAGIC, VERSION, payload))

    def _remove(self) -> None:
        self._files.remove(self._path)
        self._files.sync_directory(self._folder)
