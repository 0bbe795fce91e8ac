"""The file in which a broker remembers the issuers of its Kubernetes cluster across restarts.

It has only names that the broker's own token has had, and no keys. Losing it ends the former issuers early,
and nothing else. So a file that cannot be read or written is logged, and stops no broker.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Literal

import msgspec

from rivven.core.private_files import PrivateFileError, read_bounded, write_private

ISSUERS_NAME = "kubernetes-issuers.json"

_log = logging.getLogger("rivven.oidc")


class StoredIssuers(msgspec.Struct, frozen=True):
    """The content of the file."""

    current: str
    former: dict[str, int]
    """When each former issuer ends, in milliseconds since 1970. The oldest comes first."""
    version: Literal[1] = 1


def read_issuers(data_dir: Path) -> StoredIssuers | None:
    """Returns None if there is no usable file. Blocks."""
    try:
        content = read_bounded(data_dir / ISSUERS_NAME)
        return None if content is None else msgspec.json.decode(content, type=StoredIssuers)
    except (OSError, PrivateFileError, ValueError, msgspec.DecodeError) as error:
        _log.warning("%s cannot be read, so no former issuer is trusted: %s", ISSUERS_NAME, error)
        return None


def write_issuers(data_dir: Path, issuers: StoredIssuers) -> None:
    """Replaces the file durably. Blocks."""
    try:
        write_private(data_dir / ISSUERS_NAME, msgspec.json.encode(issuers))
    except (OSError, PrivateFileError) as error:
        _log.warning("%s cannot be written, so a restart may forget an issuer: %s", ISSUERS_NAME, error)
