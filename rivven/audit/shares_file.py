"""Stores what each user holds of the audit trails, so that a restart renews nobody's share.

This driver uses the file seam. The file is only a defence against floods: without it, all shares begin anew.
"""

from __future__ import annotations

import json
import logging
from typing import Final

import msgspec

from rivven.audit.flood import HeldShare
from rivven.log import framed_file
from rivven.log.files import Files

_log = logging.getLogger("rivven.audit")

SHARES_NAME: Final = "shares"
MAGIC: Final = b"RVAS"
VERSION: Final = 1

Holdings = dict[str, list[HeldShare]]
"""By trail."""


class SharesFile:
    """Call its methods one at a time, from any thread."""

    def __init__(self, files: Files, folder: str) -> None:
        self._files = files
        self._path = f"{folder}/{SHARES_NAME}"
        self._stored: Holdings = {}

    def load(self) -> Holdings:
        """The stored holdings. A file that cannot be used is logged, and must not prevent the start."""
        try:
            if (found := framed_file.read(self._files, self._path, MAGIC, VERSION)) is not None:
                _, payload = found
                self._stored = msgspec.convert(json.loads(bytes(payload)), Holdings)
        except (OSError, ValueError, framed_file.FramedFileDamaged, framed_file.FormatTooNew) as error:
            _log.warning("the users' shares of the audit trail begin anew: %s", error)
        return self._stored

    def store(self, holdings: Holdings) -> None:
        """Writes the file if the holdings have changed. Raises OSError."""
        if holdings == self._stored:
            return
        # Unlike msgspec, this encoder accepts a name with half a surrogate pair.
        payload = json.dumps(msgspec.to_builtins(holdings)).encode()
        framed_file.replace(self._files, self._path, framed_file.encode(MAGIC, VERSION, payload))
        self._stored = holdings
