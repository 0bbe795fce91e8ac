"""Payloads that only producers and consumers can read: sealed before they are sent, opened when fetched.

    payloads = Payloads(KmsProvider(KmsSettings(key_id="alias/payloads")), fields={"customers": ["/name"]})
    value, headers = payloads.seal("orders", b"...", [])
    payloads.open("orders", value, headers)

It knows no client library: whatever sends and receives values and headers can use it. The broker sees neither
keys nor text. Format and settings are in docs/secure/payloads.md.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Iterable, Mapping

from rivven_client.payloads.fields import NOT_JSON, FieldsRefused
from rivven_client.payloads.format import (
    HEADER,
    NONCE_BYTES,
    PayloadDamaged,
    PayloadError,
    PayloadNotSealed,
    PayloadRefused,
    SealingRules,
)
from rivven_client.payloads.key_checks import CHECK_SECONDS
from rivven_client.payloads.keys import PayloadKeys
from rivven_keys.provider import KeyProvider
from rivven_shared.clock import SystemClock

__all__ = ["PayloadDamaged", "PayloadError", "PayloadNotSealed", "PayloadRefused", "Payloads"]

Header = tuple[str, str | bytes | None]
Headers = Iterable[Header] | Mapping[str, str | bytes | None] | None
"""A record's headers in the forms that client libraries use: a list of pairs, a dictionary, or None."""

_log = logging.getLogger("rivven_client.payloads")


class Payloads:
    """Encrypts (`seal`) and decrypts (`open`) record values end to end. Threads may share it.

    For topics in `fields`, only those fields of the JSON are encrypted. Topics in `plain` are not encrypted,
    and for all others the whole value is. Topics in `accept_plain` are encrypted too, but their records are
    also read if they are not, or have fewer encrypted fields.

    `key` names a key-encryption key (KEK) of the provider, by default its own. `trusted` lists the owners of
    further KEKs whose data keys are accepted, such as arn:aws:kms:REGION:ACCOUNT.
    """

    def __init__(
        self,
        provider: KeyProvider,
        *,
        fields: Mapping[str, Iterable[str]] | None = None,
        plain: Collection[str] = (),
        accept_plain: Collection[str] = (),
        key: str = "",
        trusted: Collection[str] = (),
        lifetime_secs: float = 86_400.0,
        check_secs: float = CHECK_SECONDS,
    ) -> None:
        """Does not call the provider yet. Raises PayloadRefused.

        Data keys rotate after `lifetime_secs`. While they are in use, the provider is asked every
        `check_secs` whether their KEK still exists.
        """
        for name, given in (("plain", plain), ("accept_plain", accept_plain), ("trusted", trusted)):
            if isinstance(given, (str, bytes)):
                raise PayloadRefused(f"{name} must be a list of names, not one string")
        if not isinstance(fields or {}, Mapping):
            raise PayloadRefused('fields must be a dictionary, such as {"customers": ["/name"]}')
        if not isinstance(check_secs, (int, float)) or not check_secs > 0:
            raise PayloadRefused("check_secs must be a number above 0")
        self._provider = provider
        self._rules = SealingRules(fields or {}, plain, accept_plain)
        for topic in self._rules.overridden_topics():
            _log.warning(
                "%s: `plain` overrides `fields`, so records are sent in clear; to encrypt new records and "
                "still read older ones, name the topic in `accept_plain` instead",
                topic,
            )
        self._keys = PayloadKeys(
            provider,
            self._rules,
            SystemClock(),
            kek=key,
            trusted=trusted,
            lifetime_secs=lifetime_secs,
            check_secs=check_secs,
        )

    def seals_whole_value(self, topic: str) -> bool:
        """Whether nothing of the topic's values is sent in clear."""
        return not self._rules.is_unencrypted(topic) and self._rules.fields(topic) is None

    def can_seal(self, topic: str) -> bool:
        """Whether `seal` needs no provider call, because the topic is plain or its data key is cached."""
        return self._rules.is_unencrypted(topic) or self._keys.can_seal(topic)

    def can_open(self, topic: str, headers: Headers) -> bool:
        """Whether `open` needs no provider call for a record with these headers."""
        header = _header_in(_pairs(headers))
        return header is None or self._keys.can_open(topic, header)

    def prepare(self, topic: str) -> None:
        """Gets a data key for the topic ready, so that `seal` does not block.

        It may wait for the key provider, so a coroutine should call it on a thread. Raises KeyProviderError.
        """
        if not self._rules.is_unencrypted(topic):
            self._keys.key_for_sealing(topic, 0)

    def seal(
        self, topic: str, value: bytes | str | None, headers: Headers = None
    ) -> tuple[bytes | None, list[Header]]:
        """Encrypts a record's value, and returns the value and the headers to send.

        A tombstone, which has no value, stays one. Raises PayloadRefused if the record cannot be encrypted,
        and KeyProviderError if no data key can be had.
        """
        given = _pairs(headers)
        plain = value.encode() if isinstance(value, str) else value
        if plain is None or self._rules.is_unencrypted(topic):
            return plain, given
        if not isinstance(plain, bytes):
            raise TypeError(f"{topic}: a payload must be bytes or text, not {type(plain).__name__}")
        if _header_in(given) is not None:
            raise PayloadRefused(
                f"{topic}: leave out the header {HEADER}, which belongs to another encrypted record"
            )
        fields = self._rules.fields(topic)
        if fields is None:
            seal = self._keys.key_for_sealing(topic, 1)
            return seal.seal(os.urandom(NONCE_BYTES), plain), [*given, (HEADER, seal.header)]
        try:
            text = plain.decode()
            found = fields.find_to_seal(text)
        except FieldsRefused as error:
            reason = str(error)
        except UnicodeDecodeError:
            reason = NOT_JSON
        else:
            seal = self._keys.key_for_sealing(topic, len(found))
            nonces = [os.urandom(NONCE_BYTES) for _ in found]
            return seal.seal_fields(nonces, text, found), [*given, (HEADER, seal.header)]
        raise PayloadRefused(f"{topic}: {reason}")  # Not chained: the errors may hold the text.

    def open(self, topic: str, value: bytes | None, headers: Headers) -> bytes | None:
        """Decrypts a record's value.

        Blocks on the provider at the first record of each data key, and after a pause; see `can_open`. Raises
        KeyProviderError, and PayloadNotSealed or PayloadDamaged for a record that is not authentic.
        """
        if value is None:
            return None
        header = _header_in(_pairs(headers))
        if header is not None:
            return self._keys.key_for_opening(topic, header).open(value)
        if self._rules.accepts_plain(topic):
            return value
        raise PayloadNotSealed(
            f"{topic}: a record is not encrypted; if that is right, name the topic in `accept_plain`"
        )

    def rotate(self) -> None:
        """Encrypts with new data keys from now on, wrapped by the newest key encryption key.

        Older records can still be decrypted. Waits for the key provider, and raises KeyProviderError.
        """
        self._keys.rotate()

    def close(self) -> None:
        """Forget all keys, and close the provider."""
        self._keys.close()
        close = getattr(self._provider, "close", None)  # Third-party providers may lack it.
        if close is not None:
            close()

    def __enter__(self) -> Payloads:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _pairs(headers: Headers) -> list[Header]:
    return list(headers.items() if isinstance(headers, Mapping) else headers or ())


def _header_in(headers: Iterable[Header]) -> bytes | None:
    """Returns the `rivven-payload` header, if any. As usual in Kafka, the last duplicate counts."""
    found = None
    for name, value in headers:
        if name == HEADER:
            found = value.encode() if isinstance(value, str) else value or b""
    return found
