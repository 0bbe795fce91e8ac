"""The text of an API token, its secret, and what is stored instead of it.

    rvn_ <id, 16 of a-z 2-7> <secret, 43 of 0-9 A-Z a-z> <checksum, 6 of 0-9 A-Z a-z>

The id is 80 random bits in base32, the secret 256 random bits as a number in base 62, the checksum the CRC-32
of everything before it in base 62, so that a typo or a cut-off paste is told apart without asking a server,
and a scanner of repositories finds a leaked one by ``rvn_[0-9A-Za-z]{65}``. No character needs quoting
anywhere. Pure; nothing here is logged and no error repeats the text.
"""

from __future__ import annotations

import hmac
import re
from base64 import b32encode, b64encode
from dataclasses import dataclass, field

from rivven.identity.authenticator import Entropy
from rivven.protocol.scram import ScramMechanism, ScramVerifier, derive_verifier
from rivven_shared.token_text import (
    CHECKSUM_LENGTH,
    DIGITS,
    ID_LENGTH,
    PREFIX,
    SECRET_BYTES,
    SECRET_LENGTH,
    checksum_of,
    format_token,
)

KEY_BYTES = 32

HASH_KEYS_MAX = 16
"""The most token hash keys. A login with a token's text computes one hash per key, about 2 µs each."""

SCRAM_ITERATIONS = 4_096
"""The SCRAM iteration count for API tokens. It is the lowest that every client accepts: 256 random bits need
no slow hash, and clients pay for each iteration.
"""

SALT_BYTES = 32

_ID_BYTES = 10
_VALUES = {digit: value for value, digit in enumerate(DIGITS)}
_FORM = re.compile(
    rf"rvn_([a-z2-7]{{{ID_LENGTH}}})([0-9A-Za-z]{{{SECRET_LENGTH}}})([0-9A-Za-z]{{{CHECKSUM_LENGTH}}})"
)

TEXT_LENGTH = len(PREFIX) + ID_LENGTH + SECRET_LENGTH + CHECKSUM_LENGTH


class MalformedToken(ValueError):
    """A text that is no token; the message says what is wrong and does not repeat it."""


@dataclass(frozen=True, slots=True)
class NewToken:
    """A new token, which is shown once to the requester."""

    token_id: str
    secret: bytes = field(repr=False)

    @property
    def text(self) -> str:
        """The token as clients send it."""
        return format_token(self.token_id, self.secret)

    @property
    def kafka_password(self) -> str:
        """The password of SCRAM with ``tokenauth=true``; the user name is the id (KIP-48)."""
        return b64encode(self.secret).decode()


def looks_like_token(text: str) -> bool:
    """Whether a password or bearer text is meant to be a token, well formed or not."""
    return text.startswith(PREFIX)


def extract_secret(text: str) -> bytes | None:
    """The secret of a token's text that may lack its checksum; None if a part of the secret is missing."""
    digits = text[len(PREFIX) + ID_LENGTH :][:SECRET_LENGTH]
    if len(digits) < SECRET_LENGTH or not set(digits) <= _VALUES.keys():
        return None
    return (_decode_base62(digits) % (1 << (8 * SECRET_BYTES))).to_bytes(SECRET_BYTES)


def new_token(entropy: Entropy) -> NewToken:
    """Generates a random id and secret for a new API token."""
    return NewToken(b32encode(entropy(_ID_BYTES)).decode().lower(), entropy(SECRET_BYTES))


def parse_token(text: str) -> tuple[str, bytes]:
    """Parses an API token's text, and returns its id and its secret. Raises MalformedToken."""
    if not looks_like_token(text):
        raise MalformedToken(f"an API token must begin with {PREFIX}")
    if len(text) != TEXT_LENGTH:
        raise MalformedToken(f"an API token must have {TEXT_LENGTH} characters, but this one has {len(text)}")
    match = _FORM.fullmatch(text)
    if match is None:
        raise MalformedToken("the API token contains an invalid character")
    if not hmac.compare_digest(checksum_of(text[:-CHECKSUM_LENGTH]), match[3]):
        raise MalformedToken("the checksum does not match: the token was mistyped")
    value = _decode_base62(match[2])
    if value >= 1 << (8 * SECRET_BYTES):
        raise MalformedToken("the token's secret is out of range")
    return match[1], value.to_bytes(SECRET_BYTES)


class TokenHashKey:
    """The secret key under which tokens' secrets are hashed (the secret `token-hash`)."""

    def __init__(self, key: bytes) -> None:
        if len(key) != KEY_BYTES:
            raise ValueError(f"a token hash key must have {KEY_BYTES} bytes")
        self._key = key
        self.key_id = hmac.digest(key, b"rivven token hash key id", "sha256")[:6].hex()
        """An identifier of the key that does not reveal it."""

    def digest(self, secret: bytes) -> bytes:
        """Returns the 32-byte HMAC stored for a secret. A 256-bit secret needs no slow hash."""
        return hmac.digest(self._key, b"rivven token\0" + secret, "sha256")

    def decoy_key(self) -> bytes:
        """The key from which the fake SCRAM challenges for unknown token ids are derived."""
        return hmac.digest(self._key, b"rivven token decoys", "sha256")


class TokenHashKeys:
    """The keys of token hashes. New secrets are hashed under the newest, and older keys stay valid."""

    def __init__(self, secret: bytes) -> None:
        """Loads the keys that hash API tokens from the stored secret `token-hash`, which holds keys of
        KEY_BYTES each, the newest first. Raises ValueError.
        """
        self._keys = _split_keys(secret)

    def replace(self, secret: bytes) -> None:
        """Replace the keys. Raises ValueError."""
        self._keys = _split_keys(secret)

    @property
    def key_id(self) -> str:
        """The id of the newest key."""
        return self._keys[0].key_id

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The ids of all keys, newest first."""
        return tuple(key.key_id for key in self._keys)

    def digest(self, secret: bytes) -> bytes:
        """The hash to store for a new secret."""
        return self._keys[0].digest(secret)

    def digests(self, secret: bytes) -> dict[str, bytes]:
        """The secret's hash under each key, by key id."""
        return {key.key_id: key.digest(secret) for key in self._keys}

    def decoy_key(self) -> bytes:
        """The key from which the fake SCRAM challenges for unknown token ids are derived. It comes from the
        oldest hash key, so a rotation does not change those challenges. Otherwise an unchanged challenge
        would reveal that an id belongs to a real token.
        """
        return self._keys[-1].decoy_key()


def _split_keys(secret: bytes) -> tuple[TokenHashKey, ...]:
    count, rest = divmod(len(secret), KEY_BYTES)
    if rest or not 0 < count <= HASH_KEYS_MAX:
        raise ValueError(
            f"the token-hash secret's {len(secret)} bytes are not 1 to {HASH_KEYS_MAX} keys of {KEY_BYTES}"
            " bytes"
        )
    return tuple(TokenHashKey(secret[at * KEY_BYTES : (at + 1) * KEY_BYTES]) for at in range(count))


def token_verifiers(secret: bytes, salt: bytes) -> tuple[ScramVerifier, ...]:
    """SCRAM verifiers of a secret's base64. Two PBKDF2 runs, about 5 ms: not on the event loop."""
    password = b64encode(secret).decode()
    return tuple(derive_verifier(mechanism, password, salt, SCRAM_ITERATIONS) for mechanism in ScramMechanism)


def _decode_base62(digits: str) -> int:
    value = 0
    for digit in digits:
        value = value * len(DIGITS) + _VALUES[digit]
    return value
