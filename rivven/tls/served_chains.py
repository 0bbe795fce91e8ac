"""Notes in the data directory which chains the listeners serve, so that `verify-config` can judge a new file
as the reload does. The broker never relies on it."""

from __future__ import annotations

import json
import threading
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from rivven.core.private_files import write_private
from rivven.tls.files import KeyPair, TlsConfigError
from rivven_shared.file_owners import why_failed


class ServedChains:
    """The methods block, and raise TlsConfigError."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "served-chains.json"
        self._writing = threading.Lock()

    def read(self, cert_path: Path) -> tuple[bytes, ...]:
        """The chain (DER) that was last served from this file. It is empty if there was none."""
        try:
            return tuple(map(b64decode, json.loads(self._path.read_bytes()).get(_name_of(cert_path), ())))
        except FileNotFoundError, NotADirectoryError:
            return ()
        except OSError as error:
            reason = why_failed(error)
        except ValueError, TypeError, AttributeError:
            reason = "it is damaged"
        raise TlsConfigError(f"it is not compared with the chain in use: {self._path}: {reason}")

    def write(self, current: Callable[[], Iterable[KeyPair]]) -> None:
        """Stores the chains if they are new. They are asked for under the lock, so the newest win."""
        with self._writing:
            chains = {
                _name_of(pair.cert_path): [b64encode(der).decode() for der in pair.chain]
                for pair in current()
            }
            content = json.dumps(chains, sort_keys=True).encode()
            with suppress(OSError):
                if self._path.read_bytes() == content:
                    return
            try:
                write_private(self._path, content)
            except OSError as error:
                raise TlsConfigError(
                    f"verify-config cannot know the chains in use: {self._path}: {why_failed(error)}"
                ) from None


def _name_of(cert_path: Path) -> str:
    """Links stay as they are, because a renewal may point them elsewhere."""
    return str(cert_path.absolute())
