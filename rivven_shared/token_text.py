"""Writes the text of an API token, for the broker and for clients that have only its SCRAM credentials. Pure.

`rivven.identity.tokens.token_format` describes the format, and parses it.
"""

from __future__ import annotations

import re
import zlib
from base64 import b64decode

PREFIX = "rvn_"
TOKEN_USER = "rivven-token:"  # noqa: S105 - a name
"""This prefix plus a token id, as a SCRAM user name, means ``tokenauth=true``, which librdkafka lacks."""

SECRET_BYTES = 32
ID_LENGTH, SECRET_LENGTH, CHECKSUM_LENGTH = 16, 43, 6
DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_ID = re.compile(rf"[a-z2-7]{{{ID_LENGTH}}}")


def is_token_id(text: str) -> bool:
    """Whether a text has the form of a token's id."""
    return _ID.fullmatch(text) is not None


def token_id_of_user(user: str) -> str:
    """Returns the id of the token for which a SCRAM user name stands, or ""."""
    token_id = user.removeprefix(TOKEN_USER)
    return token_id if token_id != user and is_token_id(token_id) else ""


def format_token(token_id: str, secret: bytes) -> str:
    """Returns an API token's text, as clients send it. Raises ValueError for an id or a secret of the wrong
    size.
    """
    if not is_token_id(token_id) or len(secret) != SECRET_BYTES:
        raise ValueError("an API token must have an id of 16 characters and a secret of 32 bytes")
    body = PREFIX + token_id + _base62(int.from_bytes(secret), SECRET_LENGTH)
    return body + checksum_of(body)


def token_of_scram_login(user: str, password: str) -> str:
    """Returns the text of the API token that has these SCRAM credentials, or "" if they are no token's."""
    if not user.startswith(TOKEN_USER):
        return ""
    try:
        return format_token(user.removeprefix(TOKEN_USER), b64decode(password, validate=True))
    except ValueError:
        return ""


def checksum_of(body: str) -> str:
    return _base62(zlib.crc32(body.encode("ascii")), CHECKSUM_LENGTH)


def _base62(value: int, length: int) -> str:
    digits = []
    for _ in range(length):
        value, digit = divmod(value, len(DIGITS))
        digits.append(DIGITS[digit])
    return "".join(reversed(digits))
