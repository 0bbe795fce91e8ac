"""Parses the compact form of a signed JWT (RFC 7515 3.1, RFC 7519).

    base64url(header JSON) . base64url(claims JSON) . base64url(signature)

Nothing is verified here, so the result is untrusted input.
"""

from __future__ import annotations

import base64
import json
import re
from dataclasses import dataclass, field
from typing import Any

from rivven.text import truncate_text

TOKEN_CHARACTERS_MAX = 16_384
"""The length limit of a JWT, which is enough for hundreds of groups. Longer ones are not parsed.

Limit (Authentication): JWT, in characters. Refusal: `SASL_AUTHENTICATION_FAILED` (58); 401.
"""

SHOWN_MAX = 64
"""The most characters of untrusted text that an error reason, and so a log line, may quote."""

_PART = re.compile(r"[A-Za-z0-9_-]*", re.ASCII)


class MalformedJwt(ValueError):
    """Text that is not a signed JWT; the message says why, in our own words."""


@dataclass(frozen=True, slots=True)
class UnverifiedJwt:
    """The decoded parts of an unverified JWT. The signature covers `signing_input`."""

    header: dict[str, Any] = field(repr=False)
    claims: dict[str, Any] = field(repr=False)
    signing_input: bytes = field(repr=False)
    signature: bytes = field(repr=False)


def parse_jwt(text: str) -> UnverifiedJwt:
    """Take a token apart. Raises MalformedJwt for anything that is not exactly a signed compact JWT."""
    if len(text) > TOKEN_CHARACTERS_MAX:
        raise MalformedJwt(f"a token of more than {TOKEN_CHARACTERS_MAX} characters is not accepted")
    parts = text.split(".")
    if len(parts) == 5:
        raise MalformedJwt("the token is encrypted (JWE), which is not accepted")
    if len(parts) != 3:
        raise MalformedJwt(f"the token is not a signed JWT: it has {len(parts)} parts instead of 3")
    header, claims, signature = (_decode_base64url(part) for part in parts)
    signing_input = text[: len(parts[0]) + 1 + len(parts[1])].encode("ascii")
    return UnverifiedJwt(
        strict_object(header, "header"), strict_object(claims, "claims"), signing_input, signature
    )


def quote_untrusted(value: object) -> str:
    """Quote, escape and truncate an untrusted value for an error message."""
    text = ascii(value)
    return text if len(text) <= SHOWN_MAX else truncate_text(text, SHOWN_MAX) + "..."


def _decode_base64url(part: str) -> bytes:
    if not _PART.fullmatch(part) or len(part) % 4 == 1:
        raise MalformedJwt("a part of the JWT is not base64url without padding")
    return base64.urlsafe_b64decode(part + "=" * (-len(part) % 4))


def strict_object(data: bytes, what: str) -> dict[str, Any]:
    """Parse a JSON object. Raises MalformedJwt for numbers that JSON does not allow and for repeated names,
    because an attacker could exploit parsers that choose different values (RFC 7515 4)."""
    try:
        found = json.loads(
            data.decode("utf-8"), object_pairs_hook=_reject_duplicate_keys, parse_constant=_reject_constant
        )
    except MalformedJwt as error:
        raise MalformedJwt(f"{what}: {error}") from None
    except ValueError, RecursionError:  # invalid UTF-8 or JSON, a huge number or too deep nesting
        raise MalformedJwt(f"{what}: the content is not JSON") from None
    if not isinstance(found, dict):
        raise MalformedJwt(f"{what}: the content is not a JSON object")
    return found


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise MalformedJwt("a name is given twice in one JSON object")
    return found


def _reject_constant(name: str) -> float:
    raise MalformedJwt(f"{name} is not a number that JSON allows")
