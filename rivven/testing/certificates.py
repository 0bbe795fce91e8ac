"""Installs the certificate of a test broker's client listener, in a directory of `tls.dev_pki`.

Only the client listener uses these files. The fixture's own listener keeps the original key pair.
"""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

CERTIFICATE, KEY = "tests.crt", "tests.key"


def install_long_lived(directory: Path) -> bytes:
    """Installs the long-lived certificate and key for clients. Returns the certificate as PEM."""
    shutil.copy(directory / "server.key", directory / KEY)
    shutil.copy(directory / "server.crt", directory / CERTIFICATE)
    return (directory / CERTIFICATE).read_bytes()


def install_expiring(directory: Path, now_ms: int, seconds: float) -> bytes:
    """Installs a certificate that expires in `seconds`, rounded up to a whole second. Returns its PEM."""
    from rivven.core.private_files import write_private
    from rivven.tls import pki
    from rivven.tls.dev_pki import ADDRESSES, DNS_NAMES

    authority = pki.load_authority(
        (directory / "ca.crt").read_bytes(), (directory / "ca.key").read_bytes(), None
    )
    ends = datetime.fromtimestamp(-(-(now_ms + seconds * 1000) // 1000), UTC)
    names = tuple(pki.alternative_name(name) for name in (*DNS_NAMES, *ADDRESSES))
    lifetime = timedelta(days=1)
    request = pki.CertificateRequest(pki.subject_name(DNS_NAMES[0]), names, "server", lifetime)
    key = pki.make_key()
    certificate = pki.certificate_pem(pki.issue(request, key, authority, ends - lifetime))
    write_private(directory / KEY, pki.key_pem(key))
    write_private(directory / CERTIFICATE, certificate)
    return certificate
