"""Stores how many bytes of the audit trails are charged to each user (see `audit.flood_guard`), so that a
restart does not reset anybody's allowance.

This driver uses the file seam. The file is only a defence against floods: without it, all shares begin anew.
"""

from __future__ import annotations

import json
import logging
from typing import Final

import msgspec

from rivven.audit.flood_guard import AccountCharge
from rivven.log import framed_file
from rivven.log.files import Files

_log = logging.getLogger("rivven.audit")

SHARES_NAME: Final = "shares"
MAGIC: Final = b"RVAS"
VERSION: Final = 1

Charges = dict[str, list[AccountCharge]]
"""The bytes that are charged to each user, by audit trail."""


class FairSharesFile:
    """The file that saves how many bytes of the audit trails are charged to each user. Any thread may call
    its methods, but only one at a time.
    """

    def __init__(self, files: Files, folder: str) -> None:
        self._files = files
        self._path = f"{folder}/{SHARES_NAME}"
        self._stored: Charges = {}

    def load(self) -> Charges:
        """Read the bytes charged to each user, by audit trail. An unusable file is logged and ignored,
        because it must not prevent the start.
        """
        try:
            if (found := framed_file.read(self._files, self._path, MAGIC, VERSION)) is not None:
                _, payload = found
                self._stored = msgspec.convert(json.loads(bytes(payload)), Charges)
        except (OSError, ValueError, framed_file.FramedFileDamaged, framed_file.FormatTooNew) as error:
            _log.warning("the users' shares of the audit trail begin anew: %s", error)
        return self._stored

    def store(self, charges: Charges) -> None:
        """Write the bytes charged to each user to the file, if they have changed. Raises OSError."""
        if charges == self._stored:
            return
        # Unlike msgspec, this encoder accepts a name with half a surrogate pair.
        payload = json.dumps(msgspec.to_builtins(charges)).encode()
        framed_file.replace(self._files, self._path, framed_file.encode(MAGIC, VERSION, payload))
        self._stored = charges
