"""Creates the data keys of payloads, wraps and unwraps them with a key provider, and caches them.

The provider wraps and test-unwraps each new key once, and unwraps each foreign key once. A cached key needs
no provider call, and is rotated in the background long before its limit.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import OrderedDict
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, TypeVar

from rivven_client.fork_and_exit import notice_fork, register_after_fork
from rivven_client.payloads.format import KEY_BYTES, KeyHeader, PayloadDamaged, PayloadSeal, SealingRules
from rivven_keys.provider import (
    GCP_VERSIONS,
    KeyMismatch,
    KeyProvider,
    KeyProviderError,
    KeyRefused,
    check_opens,
)
from rivven_shared.clock import Clock
from rivven_shared.per_process import ProcessLock

USES_MAX: Final = 1 << 30
"""Most uses of a data key with random nonces.

NIST SP 800-38D, section 8.3, allows 2^32, but forked processes share a key.
"""
KEYS_MAX: Final = 1_000
"""The most keys in each of the two caches of payload data keys: one for encryption, and one for
decryption."""
RETRY_SECONDS: Final = 60.0
"""The pause between attempts to rotate a data key, while the old key may still be used."""

_KEY_ID_BYTES: Final = 8
_log = logging.getLogger("rivven_client.payloads")

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class _SealInUse:
    seal: PayloadSeal
    renew_at: float
    uses: int = 0


class PayloadKeys:
    """Creates, unwraps and caches the data keys with which one process encrypts payloads.

    `kek` names the key encryption key (KEK) that wraps them, and `trusted` lists further KEK owners whose
    data keys are accepted. Threads may share it.
    """

    def __init__(
        self,
        provider: KeyProvider,
        rules: SealingRules,
        clock: Clock,
        *,
        kek: str = "",
        trusted: Collection[str] = (),
        lifetime_secs: float = 86_400.0,
        uses_max: int = USES_MAX,
        keys_max: int = KEYS_MAX,
    ) -> None:
        self._provider = provider
        self._rules = rules
        self._clock = clock
        self._kek = kek
        self._owners = set(trusted)
        self._lifetime_secs = lifetime_secs
        self._uses_max = uses_max
        self._keys_max = keys_max
        self._warned_unchecked = False
        self._sealing: OrderedDict[str, _SealInUse] = OrderedDict()
        self._opening: OrderedDict[tuple[str, bytes], PayloadSeal] = OrderedDict()
        self._renewals: dict[str, threading.Thread] = {}
        self._lock = ProcessLock()
        self._making = ProcessLock()
        """Held while a first key is made, so that other threads wait for the same key."""
        register_after_fork(self)

    def after_fork(self) -> None:
        """Forgets the parent's renewals, whose threads are gone. They would prevent all of the child's."""
        self._renewals = {}

    # -- to seal with ----------------------------------------------------------------------------------------

    def can_seal(self, topic: str) -> bool:
        """Whether the topic has a usable cached data key, so that `key_for_sealing` does not block."""
        with self._lock:
            current = self._sealing.get(topic)
            return current is not None and current.uses < self._uses_max

    def key_for_sealing(self, topic: str, uses: int) -> PayloadSeal:
        """Reserves `uses` encryptions of the topic's data key. Making a key raises the provider's errors."""
        found = self._reserve_key_uses(topic, uses)
        if found is None:
            with self._making:
                found = self._reserve_key_uses(topic, uses) or self._create_data_key(topic, uses)
        return found

    def _reserve_key_uses(self, topic: str, uses: int) -> PayloadSeal | None:
        with self._lock:
            current = self._sealing.get(topic)
            if current is None or current.uses + uses > self._uses_max:
                return None
            self._sealing.move_to_end(topic)
            now, half = self._clock.monotonic(), self._uses_max // 2
            if current.uses <= half < current.uses + uses:
                current.renew_at = now
            current.uses += uses
            if now >= current.renew_at:
                notice_fork()
            if now >= current.renew_at and topic not in self._renewals:
                current.renew_at = now + RETRY_SECONDS  # unless it is replaced by then
                thread = threading.Thread(target=self._renew, args=(topic,), name="payload-key", daemon=True)
                self._renewals[topic] = thread
                thread.start()
            return current.seal

    def _create_data_key(self, topic: str, uses: int = 0) -> PayloadSeal:
        """Creates a new data key for the topic, has the key provider wrap it, and uses it from now on."""
        data_key = os.urandom(KEY_BYTES)
        wrapped = self._provider.wrap(self._kek, data_key, _context(topic))
        try:
            check_opens(self._provider, wrapped, data_key, _context(topic))
        except KeyRefused as error:
            if not error.access_denied:  # A producer may be allowed to encrypt only.
                raise
            if not self._warned_unchecked:
                self._warned_unchecked = True
                _log.warning(
                    "%s: data keys are used unchecked without the right to decrypt: %s", topic, error
                )
        fields = self._rules.fields(topic)
        paths = fields.paths if fields is not None else ()
        header = KeyHeader(_new_key_id(), wrapped, paths).encode()
        seal = PayloadSeal(topic, header, data_key, fields)
        with self._lock:
            renew_at = self._clock.monotonic() + self._lifetime_secs
            self._add_to_cache(self._sealing, topic, _SealInUse(seal, renew_at, uses))
            self._add_to_cache(self._opening, (topic, header), seal)
        return seal

    def _renew(self, topic: str) -> None:
        """Replaces the topic's data key on a background thread. On failure the old key stays in use."""
        try:
            self._create_data_key(topic)
        except KeyProviderError as error:
            _log.warning("%s: the data key stays in use, since there is no new one: %s", topic, error)
        finally:
            with self._lock:
                self._renewals.pop(topic, None)  # Under gevent, a renewal goes on in a forked child.

    def rotate(self) -> None:
        """Replaces the data keys of all topics with new ones, wrapped by the newest key encryption key.

        Raises KeyProviderError.
        """
        with self._lock:
            topics = list(self._sealing)
        for topic in topics:
            self._create_data_key(topic)

    # -- to open with ----------------------------------------------------------------------------------------

    def can_open(self, topic: str, header: bytes) -> bool:
        """Whether the header's data key is cached, so that `key_for_opening` does not block."""
        with self._lock:
            return (topic, header) in self._opening

    def key_for_opening(self, topic: str, header: bytes) -> PayloadSeal:
        """The data key that a record's header names. Asks the provider the first time.

        Raises KeyProviderError, PayloadDamaged and PayloadNotSealed.
        """
        with self._lock:
            found = self._opening.get((topic, header))
            if found is not None:
                self._opening.move_to_end((topic, header))
                return found
        named = KeyHeader.decode(topic, header)
        fields = self._rules.fields_to_decrypt(topic, named.fields)
        self._check_owner(topic, named.wrapped.key_id)
        try:
            data_key = self._provider.unwrap(named.wrapped, _context(topic))
        except KeyMismatch as error:
            raise PayloadDamaged(
                f"{topic}: a payload's data key was wrapped for another topic or is damaged: {error}"
            ) from None
        if len(data_key) != KEY_BYTES:
            raise PayloadDamaged(
                f"{topic}: the header of a payload holds a wrapped value that is not a valid data key"
            )
        seal = PayloadSeal(topic, header, data_key, fields)
        with self._lock:
            self._add_to_cache(self._opening, (topic, header), seal)
        return seal

    def _check_owner(self, topic: str, kek_id: str) -> None:
        """Checks that the key encryption key in a record's header belongs to a trusted owner.

        The record's writer chose that key, so a successful unwrap with a stranger's key would prove nothing
        about the record.
        """
        owner = _owner(kek_id)
        if owner not in self._owners:
            self._owners.add(_owner(self._provider.current_id(self._kek)))
        if owner not in self._owners:
            raise PayloadDamaged(
                f"{topic}: a payload's data key was wrapped by {kek_id}, which is not a trusted key; to "
                f"trust it, name {owner!r} in `trusted`"
            )

    def _add_to_cache(self, kept: OrderedDict[K, V], name: K, value: V) -> None:
        kept[name] = value
        kept.move_to_end(name)
        if len(kept) > self._keys_max:
            kept.popitem(last=False)

    def close(self) -> None:
        """Waits for running key renewals, and then drops all cached keys."""
        with self._lock:
            renewals = list(self._renewals.values())
        for thread in renewals:
            thread.join()
        with self._lock:
            self._sealing.clear()
            self._opening.clear()


def _context(topic: str) -> dict[str, str]:
    """Returns the context to which the provider binds a data key; in KMS, the encryption context."""
    return {"purpose": "payload", "topic": topic}


def _new_key_id() -> str:
    """Returns random hexadecimal digits with a letter in the middle.

    A long run of decimal digits could pass for a card number, and data rules would refuse the key's records.
    """
    digits = os.urandom(_KEY_ID_BYTES).hex()
    return f"{digits[:7]}f{digits[8:]}"


def _owner(kek_id: str) -> str:
    """Returns the owner prefix of a KEK id: partition, region and account in AWS KMS, and elsewhere the key's
    name. It is empty for a keyring's default key."""
    return kek_id.rpartition(GCP_VERSIONS if kek_id.startswith("projects/") else ":")[0]
