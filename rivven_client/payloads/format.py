"""The format of end-to-end encrypted record values (docs/secure/payloads.md): AES-256-GCM, and a header that
names the key.

This module does no I/O: the caller supplies the data key and the nonce. Its errors contain neither a key nor
a payload.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven_client.payloads.fields import (
    NOT_JSON,
    FieldMissing,
    Fields,
    FieldsRefused,
    FoundField,
    replace_fields,
)
from rivven_keys.provider import BLOB_BYTES_MAX, KEY_ID_CHARACTERS_MAX, WrappedKey

HEADER: Final = "rivven-payload"
"""The record header with the data key, wrapped, and its id."""
VERSION: Final = 1
KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16

_HEADER_BYTES_MAX: Final = 2 * BLOB_BYTES_MAX + KEY_ID_CHARACTERS_MAX + 65_536
"""The size limit of the `rivven-payload` header.

It has room for the largest wrapped key in base64, the id of its key encryption key, and the paths of fields.
"""


class PayloadError(Exception):
    """A payload cannot be encrypted or decrypted. The message names topic and reason, never content."""


class PayloadRefused(PayloadError):
    """A record's value cannot be encrypted. The record or the settings must change."""


class PayloadNotSealed(PayloadError):
    """A record is unencrypted, or has fewer encrypted fields than its topic requires."""


class PayloadDamaged(PayloadError):
    """A record fails to decrypt: it was altered, or encrypted for another topic."""


@dataclass(frozen=True, slots=True)
class KeyHeader:
    """The `rivven-payload` header: a record's wrapped data key, its KEK, and the encrypted fields."""

    key_id: str
    wrapped: WrappedKey
    fields: tuple[str, ...] = ()
    """The JSON Pointers of the encrypted fields. Empty if the whole value is encrypted."""

    def encode(self) -> bytes:
        content = {
            "version": VERSION,
            "key_id": self.key_id,
            "provider": self.wrapped.provider,
            "kek": self.wrapped.key_id,
            "wrapped": b64encode(self.wrapped.blob).decode(),
        }
        if self.fields:
            content["fields"] = self.fields
        return json.dumps(content, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, topic: str, header: bytes) -> KeyHeader:
        """Parses the value of a `rivven-payload` header. Raises PayloadDamaged."""
        try:
            if len(header) > _HEADER_BYTES_MAX:
                raise ValueError
            content = json.loads(header)
            version = content["version"]
            names = [content[name] for name in ("key_id", "provider", "kek", "wrapped")]
            fields = content.get("fields", [])
            if not isinstance(fields, list) or not all(isinstance(part, str) for part in (*names, *fields)):
                raise TypeError
            key_id, provider, kek, wrapped = names
            found = cls(key_id, WrappedKey(provider, kek, b64decode(wrapped, validate=True)), tuple(fields))
        except ValueError, KeyError, TypeError, RecursionError:
            raise PayloadDamaged(
                f"{topic}: the header {HEADER} is not a valid header of an encrypted payload"
            ) from None
        if version != VERSION:
            raise PayloadDamaged(
                f"{topic}: the header {HEADER} is of format {version}, this client reads {VERSION}"
            )
        return found


class SealingRules:
    """Which topics and fields are encrypted. Producers and consumers must use the same rules."""

    def __init__(
        self, fields: Mapping[str, Iterable[str]], plain: Collection[str], accept_plain: Collection[str] = ()
    ) -> None:
        """Takes the fields to encrypt by topic, the topics that stay unencrypted, and the encrypted topics
        whose records are accepted with less encryption.

        Raises PayloadRefused for an invalid field path, and for a topic in both lists.
        """
        self._fields = {topic: _parse_field_paths(topic, paths) for topic, paths in fields.items()}
        self._plain = frozenset(plain)
        accepted = frozenset(accept_plain)
        if both := self._plain & accepted:
            raise PayloadRefused(
                f"{min(both)} is in `plain`, which sends its records in clear, and in `accept_plain`, which "
                "encrypts them: choose one"
            )
        self._accept_plain = self._plain | accepted

    def overridden_topics(self) -> list[str]:
        """Returns the topics that have fields to encrypt, but stay unencrypted."""
        return sorted(self._plain.intersection(self._fields))

    def fields(self, topic: str) -> Fields | None:
        """Returns the topic's JSON fields to encrypt, or None if the whole value is encrypted."""
        return self._fields.get(topic)

    def is_unencrypted(self, topic: str) -> bool:
        """Whether the topic's records are produced and consumed without encryption."""
        return topic in self._plain

    def accepts_plain(self, topic: str) -> bool:
        """Whether the topic's records may be unencrypted, or have fewer encrypted fields."""
        return topic in self._accept_plain

    def fields_to_decrypt(self, topic: str, sealed: tuple[str, ...]) -> Fields | None:
        """Returns the fields to decrypt for a header that lists `sealed`; None means the whole value.

        Raises PayloadNotSealed if less is encrypted than these rules require: a header alone proves nothing.
        """
        if not sealed:
            return None
        needed = frozenset[str]() if self.accepts_plain(topic) else self._required_fields(topic, sealed)
        try:
            return Fields(path if path in needed else f"{path}?" for path in sealed)
        except FieldsRefused as error:
            raise PayloadDamaged(f"{topic}: the header {HEADER}: {error}") from None

    def _required_fields(self, topic: str, sealed: tuple[str, ...]) -> frozenset[str]:
        wanted = self._fields.get(topic)
        if wanted is None:
            raise PayloadNotSealed(f"{topic}: a record's producer has not encrypted the whole value")
        if lacking := set(wanted.paths).difference(sealed):
            raise PayloadNotSealed(f"{topic}: a record's producer has not encrypted {min(lacking)}")
        return wanted.needed


def _parse_field_paths(topic: str, paths: Iterable[str]) -> Fields:
    try:
        return Fields((paths,) if isinstance(paths, str) else paths)
    except FieldsRefused as error:
        raise PayloadRefused(f"fields of {topic}: {error}") from None


class PayloadSeal:
    """Encrypts and decrypts one topic's values with one data key, and holds the header that names the key."""

    def __init__(self, topic: str, header: bytes, data_key: bytes, fields: Fields | None) -> None:
        self.header = header
        self._topic = topic
        self._fields = fields
        self._aead = AESGCM(data_key)
        self._bound = topic.encode() + b"\0" + header + b"\0"

    def seal(self, nonce: bytes, plain: bytes, path: str = "") -> bytes:
        """Encrypts a value, or the field at a path, into nonce, ciphertext and tag. Never reuse a nonce."""
        return nonce + self._aead.encrypt(nonce, plain, self._bound + path.encode())

    def seal_fields(self, nonces: Sequence[bytes], text: str, found: Sequence[FoundField]) -> bytes:
        """Returns the JSON text with each found field encrypted, as a base64 string."""
        fresh = iter(nonces)

        def sealed(path: str, plain: str) -> str:
            return f'"{b64encode(self.seal(next(fresh), plain.encode(), path)).decode()}"'

        return replace_fields(text, found, sealed).encode()

    def open(self, value: bytes) -> bytes:
        """Decrypts a value, and checks that it belongs to this topic and header.

        Raises PayloadDamaged, or PayloadNotSealed if it only lacks a required field.
        """
        if self._fields is None:
            return self._open(value, "")
        try:
            text = value.decode()
            return replace_fields(text, self._fields.find(text), self._open_field).encode()
        except FieldMissing as error:
            # The header does not say which fields were optional for the record's producer.
            reason = f"{error}; if only older records lack it, name the topic in `accept_plain`"
            if self._are_authentic(text, error.found):
                raise PayloadNotSealed(f"{self._topic}: {reason}") from None
        except FieldsRefused as error:
            reason = str(error)
        except UnicodeDecodeError:
            reason = NOT_JSON
        raise PayloadDamaged(f"{self._topic}: {reason}")

    def _are_authentic(self, text: str, found: Sequence[FoundField]) -> bool:
        """Whether these fields prove that the record was encrypted with this key. No fields prove nothing."""
        try:
            replace_fields(text, found, self._open_field)
        except PayloadDamaged:
            return False
        return bool(found)

    def _open_field(self, path: str, sealed: str) -> str:
        try:
            blob = b64decode(json.loads(sealed), validate=True)
        except ValueError, TypeError:  # for example, an unencrypted field
            blob = b""
        return self._open(blob, path).decode()

    def _open(self, sealed: bytes, path: str) -> bytes:
        try:
            if len(sealed) >= NONCE_BYTES + TAG_BYTES:
                bound = self._bound + path.encode()
                return self._aead.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], bound)
        except InvalidTag:
            pass
        what = f"the field {path} of a payload" if path else "a payload"
        raise PayloadDamaged(
            f"{self._topic}: {what} was changed, or was not encrypted for this topic and header"
        )
