"""The hash chain of the audit trail: every line names the SHA-256 of the line before it, over that line's
exact bytes.

This module is pure. Changing, removing, inserting or moving a line changes the hash in every later line. An
attacker who can rewrite the rest of the file can recompute the hashes. That is detected only by the
signatures, while the key is safe, or by the hash of the last line (the *head*) if it was stored elsewhere
(docs/secure/audit.md).
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from rivven.audit.events import AUDIT, AuditEvent, encode

GENESIS: Final = "0" * 64
"""The `previous` hash of the first line of a chain."""

SIGNED_PREFIX: Final = b"rivven-audit-line-1\n"
"""A domain separation prefix for signed bytes, so that audit signatures are invalid elsewhere."""

Sign = Callable[[bytes], bytes]
"""A function that returns the Ed25519 signature (64 bytes) of some bytes."""


class Line(NamedTuple):
    """A finished audit line: its sequence number in the hash chain, and its bytes without the newline."""

    sequence: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Head:
    """The head of a hash chain: the next sequence number, and the last line's hash in hex."""

    next_sequence: int = 0
    hash: str = GENESIS


def line_hash(data: bytes) -> str:
    """SHA-256 of a line without its newline, in hex."""
    return hashlib.sha256(data).hexdigest()


def with_signature(body: bytes, sign: Sign) -> bytes:
    """Returns an audit line with a signature over all its content added as its last field."""
    signature = base64.b64encode(sign(SIGNED_PREFIX + body))
    return body[:-1] + b',"signature":"' + signature + b'"}'


def split_signature(data: bytes) -> tuple[bytes, bytes | None]:
    """Split an audit line into (signed bytes, signature). An unsigned line gives (the line, None)."""
    start = data.rfind(b',"signature":"')
    if start < 0 or not data.endswith(b'"}'):
        return data, None
    try:
        signature = base64.b64decode(data[start + 14 : -2], validate=True)
    except ValueError:
        return data, None
    return SIGNED_PREFIX + data[:start] + b"}", signature


class Chain:
    """Turns audit events into numbered lines, each with the hash of the line before it. Only one thread may
    use it.
    """

    def __init__(self, head: Head) -> None:
        self.head = head

    def append(self, event: AuditEvent, at_ms: int, sign: Sign | None = None) -> Line:
        """Turns an audit event into the chain's next line, with its sequence number and the previous line's
        hash.

        The line is signed if that is asked for and there is a key.
        """
        head = self.head
        data = encode(event, at_ms, head.next_sequence, head.hash)
        if event.signed and sign is not None:
            data = with_signature(data, sign)
        self.head = Head(head.next_sequence + 1, line_hash(data))
        return Line(head.next_sequence, data)

    def checkpoint(self, at_ms: int, sign: Sign, key_id: str) -> Line:
        """Append a signed checkpoint line. Through its hash, the signature covers all earlier lines."""
        event = AuditEvent(AUDIT, "checkpoint", details={"key": key_id}, signed=True)
        return self.append(event, at_ms, sign)
