"""Keeps the revocation lists that count for a TLS section in the data directory, for the next start."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from rivven.core.private_files import write_private
from rivven.tls.crl_reload_rules import KnownCrls
from rivven.tls.crls import UnusableCrl
from rivven.tls.files import TlsConfigError
from rivven_shared.file_owners import why_failed


class StoredCrls:
    """The file of the section at configuration key `where`. Its methods block, and raise TlsConfigError."""

    def __init__(self, data_dir: Path, where: str) -> None:
        self._path = data_dir / f"known-crls.{quote(where, safe='')}.pem"
        self._key = f"{where}.crl_path"
        self._written: KnownCrls | None = None
        self._writing = threading.Lock()

    def read(self) -> KnownCrls:
        """The lists of the last run; none if there was no run."""
        try:
            return KnownCrls.from_stored(self._path.read_bytes())
        except FileNotFoundError, NotADirectoryError:
            return KnownCrls()
        except OSError as error:
            reason = why_failed(error)
        except UnusableCrl as error:
            reason = str(error)
        raise TlsConfigError(f"{self._key}: the earlier lists in {self._path} cannot be read: {reason}")

    def write(self, current: Callable[[], KnownCrls]) -> None:
        """Store the current lists if they are new. They are asked for under the lock, so the newest win."""
        with self._writing:
            lists = current()
            if lists == self._written:
                return
            try:
                write_private(self._path, lists.stored())
            except OSError as error:
                raise TlsConfigError(
                    f"{self._key}: the lists cannot be stored for the next start: "
                    f"{self._path}: {why_failed(error)}"
                ) from None
            self._written = lists
