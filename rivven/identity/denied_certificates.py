"""The deny-list of client certificates that configuration and a file give (`auth.mtls`). Pure.

One entry a line, ``#`` begins a comment, letters of either case, colons between bytes allowed::

    sha256:4F:1B:...                      the fingerprint of the whole certificate
    serial:0A3F                           a serial number, of whatever issuer
    serial:0A3F issuer:CN=Our CA,O=We     of this issuer, as RFC 2253 text

Certificates revoked over the admin API are the metadata's; this list must not be changed by the broker.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec import Struct

from rivven.cluster.metadata.revocations import normal_fingerprint, normal_serial
from rivven.identity.authenticator import Credential

ENTRIES_MAX = 100_000
"""The deny-list's entry limit, about 20 MB. If it is too small, issue shorter-lived certificates.

Limit (Files read while running): certificates refused by a file. Refusal: at start: exit code 3; later: the
last valid content stays in force, the log says why. Setting: auth.mtls.denied_file.
"""

_ENTRY = re.compile(
    r"sha256:(?P<fingerprint>[0-9A-Fa-f:]+)|serial:(?P<serial>[0-9A-Fa-f:]+)(?:\s+issuer:(?P<issuer>.+))?"
)


class DeniedEntryError(ValueError):
    """An entry of the list of denied certificates cannot be parsed. The message says which, and why."""


class DeniedCertificates(Struct, frozen=True):
    fingerprints: frozenset[str] = frozenset()
    serials: frozenset[tuple[str, str]] = frozenset()
    """Denied (serial, issuer) pairs. An empty issuer matches any issuer."""

    def reason(self, credential: Credential) -> str | None:
        """Why a certificate is refused, None when it is not on the list."""
        if credential.kind != "certificate":
            return None
        serial = credential.serial
        if credential.id in self.fingerprints:
            return f"the certificate sha256:{credential.id} is on the deny-list"
        if (serial, "") in self.serials or (serial, credential.issuer) in self.serials:
            return f"the certificate with serial {serial} is on the deny-list"
        return None

    def __or__(self, other: DeniedCertificates) -> DeniedCertificates:
        return DeniedCertificates(self.fingerprints | other.fingerprints, self.serials | other.serials)


def parse_denied(lines: Iterable[str]) -> DeniedCertificates:
    """Parse deny-list lines. Raises DeniedEntryError with the number of the bad entry."""
    fingerprints: set[str] = set()
    serials: set[tuple[str, str]] = set()
    for number, line in enumerate(lines, 1):
        text = line.partition("#")[0].strip()
        if not text:
            continue
        if len(fingerprints) + len(serials) >= ENTRIES_MAX:
            raise DeniedEntryError(f"the list of denied certificates has more than {ENTRIES_MAX} entries")
        found = _ENTRY.fullmatch(text)
        if found is None:
            raise DeniedEntryError(
                f"entry {number}: a denied certificate must be written sha256:FINGERPRINT or serial:NUMBER"
                " [issuer:NAME]"
            )
        if found["fingerprint"] is not None:
            try:
                fingerprints.add(normal_fingerprint(found["fingerprint"]))
            except ValueError as error:
                raise DeniedEntryError(f"entry {number}: {error}") from None
        else:
            serials.add((normal_serial(found["serial"]), (found["issuer"] or "").strip()))
    return DeniedCertificates(frozenset(fingerprints), frozenset(serials))
