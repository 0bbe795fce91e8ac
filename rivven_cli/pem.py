"""Reads the certificate from a PEM file, for the commands that take one."""

from __future__ import annotations

import ssl
from pathlib import Path

from rivven_cli.exits import CommandFailed, Exit
from rivven_shared.file_owners import why_failed

FILE_BYTES_MAX = 1 << 20
"""The most bytes read from a PEM file. No certificate chain is larger."""

_END = "-----END CERTIFICATE-----"


def certificate_in(file: Path) -> bytes:
    """The first certificate of a file, DER. Raises CommandFailed."""
    try:
        with file.open("rb") as stream:
            text = stream.read(FILE_BYTES_MAX).decode("ascii", errors="replace")
        start = text.index("-----BEGIN CERTIFICATE-----")
        return ssl.PEM_cert_to_DER_cert(text[start : text.index(_END, start) + len(_END)])
    except OSError as error:
        raise CommandFailed(f"{file}: {why_failed(error)}", "", Exit.CONFIG) from None
    except ValueError:
        raise CommandFailed(f"{file}: holds no PEM certificate", "", Exit.CONFIG) from None
