"""Stores how many bytes of the audit trails are charged to each user (see `audit.flood_guard`), so that a
restart does not reset anybody's allowance.

This driver uses the file seam. The file is only a defence against floods: without it, all shares begin anew.
"""

from __future__ import annotations

from typing import Final

from rivven.audit.flood_guard import AccountCharge
from rivven.audit.state_file import StateFile
from rivven.log.files import Files

SHARES_NAME: Final = "shares"
MAGIC: Final = b"RVAS"

Charges = dict[str, list[AccountCharge]]
"""The bytes that are charged to each user, by audit trail."""


class FairSharesFile(StateFile[Charges]):
    """The file that saves how many bytes of the audit trails are charged to each user."""

    def __init__(self, files: Files, folder: str) -> None:
        loss = "the users' shares of the audit trail begin anew"
        super().__init__(files, f"{folder}/{SHARES_NAME}", MAGIC, Charges, loss)

    def load(self) -> Charges:
        return super().load() or {}
