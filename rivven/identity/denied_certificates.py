"""The deny-list of client certificates that configuration and a file give (`auth.mtls`). Pure.

One entry a line, ``#`` begins a comment, values as openssl or keytool print them::

    sha256:4F:1B:...                      the fingerprint of the whole certificate
    serial:0A3F                           a serial number, of whatever issuer
    serial:0A3F issuer:CN=Our CA,O=We     of this issuer

Certificates revoked over the admin API are the metadata's; this list must not be changed by the broker.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec import Struct

from rivven.identity.authenticator import Credential
from rivven_shared.names.certificates import name_key, normal_fingerprint, normal_serial

ENTRIES_MAX = 100_000
"""The deny-list's entry limit, about 20 MB. If it is too small, issue shorter-lived certificates.

Limit (Files read while running): certificates refused by a file. Refusal: at start: exit code 3; later: the
last valid content stays in force, the log says why. Setting: auth.mtls.denied_file.
"""

_DOUBLED = re.compile(r"^\s*(?:sha256|serial):\s*(?=sha|serial)", re.IGNORECASE)
"""Our label, where the pasted value brings its own."""
_ISSUER = re.compile(r"\sissuer[:=]", re.IGNORECASE)
_MAYBE_COMMENT = re.compile(r"(?<![=\\])#")
_COMMENT = re.compile(r"(?<!\\)#(?:\s|$)")


class DeniedEntryError(ValueError):
    """An entry of the list of denied certificates cannot be parsed. The message says which, and why."""


class DeniedCertificates(Struct, frozen=True):
    fingerprints: frozenset[str] = frozenset()
    serials: frozenset[tuple[str, str]] = frozenset()
    """Denied (serial, issuer) pairs. An issuer is its `name_key`, or empty for any."""
    issuers: frozenset[tuple[str, ...]] = frozenset()
    """The issuers as they are written, each in all its readings."""

    def reason(self, credential: Credential) -> str | None:
        """Why a certificate is refused, None when it is not on the list."""
        if credential.kind != "certificate":
            return None
        serial = credential.serial
        if credential.id in self.fingerprints:
            return f"the certificate sha256:{credential.id} is on the deny-list"
        if (serial, "") in self.serials or (serial, name_key(credential.issuer)) in self.serials:
            return f"the certificate with serial {serial} is on the deny-list"
        return None

    def __or__(self, other: DeniedCertificates) -> DeniedCertificates:
        return DeniedCertificates(
            self.fingerprints | other.fingerprints, self.serials | other.serials, self.issuers | other.issuers
        )


def parse_denied(lines: Iterable[str]) -> DeniedCertificates:
    """Parse deny-list lines. Raises DeniedEntryError with the number of the bad entry."""
    fingerprints: set[str] = set()
    serials: set[tuple[str, str]] = set()
    issuers: set[tuple[str, ...]] = set()
    entries: set[tuple[str, ...]] = set()
    for number, line in enumerate(lines, 1):
        text = line.partition("#")[0].rstrip()
        if not text:
            continue
        if len(fingerprints) + len(entries) >= ENTRIES_MAX:
            raise DeniedEntryError(f"the list of denied certificates has more than {ENTRIES_MAX} entries")
        try:
            if text.lstrip().lower().startswith("sha"):
                fingerprints.add(normal_fingerprint(_DOUBLED.sub("", text)))
                continue
            serial, readings = _serial_entry(text, line)
        except ValueError as error:
            raise DeniedEntryError(f"entry {number}: {error}") from None
        entries.add((serial, *readings[:1]))
        serials.update((serial, name_key(issuer)) for issuer in readings or ("",))
        if readings:
            issuers.add(readings)
    return DeniedCertificates(frozenset(fingerprints), frozenset(serials), frozenset(issuers))


def _serial_entry(text: str, line: str) -> tuple[str, tuple[str, ...]]:
    """Returns a line's serial number, and the readings of its issuer. `text` is the line up to its first #.

    In ``CN=Our CA #2``, the # may begin a comment or belong to the name, so both readings are denied.
    """
    issuer = _ISSUER.search(text)
    if not text.lstrip().lower().startswith("serial") or (issuer and issuer.end() == len(text)):
        raise ValueError(
            "a denied certificate must be written sha256:FINGERPRINT or serial:NUMBER [issuer:NAME]"
        )
    serial = normal_serial(_DOUBLED.sub("", text[: issuer.start()] if issuer else text))
    if issuer is None:
        return serial, ()
    readings = (comment.split(line[issuer.end() :])[0].strip() for comment in (_MAYBE_COMMENT, _COMMENT))
    return serial, tuple(dict.fromkeys(readings))
