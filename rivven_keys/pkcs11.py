"""The provider `pkcs11`: KEKs in an HSM, wrapping by AES-GCM with the context as associated data.

    blob    nonce 12 | sealed key | tag 16

It needs the extra `pkcs11`. A key is a label, and its versions are the AES keys with that label. The owner
makes the first. `rotate` makes the others, with number and time in CKA_ID, so a single step creates a version
and makes it current. A KEK's id ends with a digest of CKA_ID, which tells the keys of two tokens apart.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple

from rivven_keys.keyring import NONCE_BYTES, TAG_BYTES, is_key_name
from rivven_keys.pkcs11_session import TOKENS, NothingVisible
from rivven_keys.propagation_wait import Settling
from rivven_keys.provider import (
    PLAIN_BYTES_MAX,
    Destruction,
    KekInfo,
    KekState,
    KeyGone,
    KeyMismatch,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
    associated_data,
)
from rivven_keys.settings import Pkcs11Settings
from rivven_shared.clock import Clock, SystemClock
from rivven_shared.extras import importing

with importing("pkcs11"):
    from pkcs11 import Attribute, GCMParams, KeyType, Mechanism, MechanismFlag, ObjectClass
    from pkcs11.exceptions import EncryptedDataInvalid, EncryptedDataLenRange, GeneralError, PKCS11Error

_ID: Final = re.compile(r"(?P<label>[A-Za-z0-9._-]{1,128}):v(?P<number>[1-9][0-9]{0,8})-[0-9a-f]{8}")
_ROTATED: Final = re.compile(rb"rivven-v(?P<number>[1-9][0-9]{0,8})-(?P<ms>[0-9]{1,15})-[0-9a-f]{8}")
_PROTECTED: Final = {Attribute.PRIVATE: True, Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False}


class _TokenKey(NamedTuple):
    number: int
    created_ms: int | None
    key_id: str
    key: Any


class Pkcs11Provider:
    """The key provider for a PKCS#11 token, which wraps keys and can rotate and destroy its own.

    It is safe to use from threads and after a fork.
    """

    name = "pkcs11"

    def __init__(
        self, config: Pkcs11Settings, clock: Clock | None = None, *, earlier_changes: bool = False
    ) -> None:
        """Creates the PKCS#11 provider without loading the vendor's module yet.

        `earlier_changes` means that another process may have changed keys just before (see `Settling`).
        """
        self._config = config
        self._clock = clock or SystemClock()
        self._settling = Settling(self._clock, config.timeout_secs, earlier_changes=earlier_changes)

    def current_id(self, key: str) -> str:
        return self._with_versions(key, lambda versions: versions[-1].key_id)

    def wrap(self, key: str, plain: bytes, context: Mapping[str, str]) -> WrappedKey:
        if len(plain) > PLAIN_BYTES_MAX:
            raise KeyRefused(
                f"the key is too large: {len(plain)} bytes are more than a key provider can wrap"
            )

        def seal(versions: list[_TokenKey]) -> WrappedKey:
            current = versions[-1]
            if not current.key[Attribute.SENSITIVE] or current.key[Attribute.EXTRACTABLE]:
                raise KeyRefused(
                    f"the key {current.key_id} could be exported from the PKCS#11 token: it must be "
                    "sensitive and not extractable"
                )
            associated = associated_data(context)
            blob = _encrypt(current, plain, associated)
            # In FIPS mode some tokens replace the caller's nonce, and may append their own to the result.
            with suppress(EncryptedDataInvalid, EncryptedDataLenRange, GeneralError):  # a wrong tag
                expected = NONCE_BYTES + len(plain) + TAG_BYTES
                if len(blob) == expected and _decrypt(current, blob, associated) == plain:
                    return WrappedKey(self.name, current.key_id, blob)
            raise KeyRefused(
                f"the key {current.key_id} cannot unwrap what it has just wrapped: the token must use the "
                "caller's nonce for AES-GCM, which some do not in FIPS mode"
            )

        return self._with_versions(key, seal)

    def unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:
        if wrapped.provider != self.name:
            raise KeyRefused(f"the key was wrapped by {wrapped.provider}, not by pkcs11")

        def unseal(versions: list[_TokenKey]) -> bytes:
            version = _find(versions, wrapped.key_id)
            if version is None:
                raise KeyGone(f"the token {self._config.token} has no key {wrapped.key_id}")
            if len(wrapped.blob) > NONCE_BYTES + TAG_BYTES:
                unsealed = partial(_decrypt, version, wrapped.blob, associated_data(context))
                with suppress(PKCS11Error):
                    return unsealed()
                # Tokens report a wrong GCM tag like a device fault, so first prove that the token works.
                _decrypt(versions[-1], _encrypt(versions[-1], b"probe", b"probe"), b"probe")
                with suppress(PKCS11Error):
                    return unsealed()
            raise KeyMismatch(
                f"the key that {wrapped.key_id} wrapped cannot be unwrapped: it is damaged, or belongs to "
                "another topic or cluster"
            )

        return self._with_versions(_split_key_id(wrapped.key_id)[0], unseal)

    def rotate(self, key: str) -> str:
        def generate(versions: list[_TokenKey]) -> str:
            current, label = versions[-1], key or self._config.key
            made = current.key.session.generate_key(
                KeyType.AES,
                256,
                id=f"rivven-v{current.number + 1}-{self._clock.now_ms()}-{os.urandom(4).hex()}".encode(),
                label=label,
                store=True,
                capabilities=MechanismFlag.ENCRYPT | MechanismFlag.DECRYPT,
                template=_PROTECTED,
            )
            return _version(label, made).key_id

        made_id = self._with_versions(key, generate)
        self._settling.changed(made_id)
        return made_id

    def destroy(self, key_id: str) -> Destruction:
        """Removes the KEK from the token at once. The token's owner must destroy copies in backups."""

        def remove(versions: list[_TokenKey]) -> None:
            version = _find(versions, key_id)
            if version is versions[-1]:
                raise KeyRefused(f"{key_id} is the current key: rotate first, before you destroy it")
            if version is not None:
                version.key.destroy()

        if self.state(key_id) != "destroyed":
            with suppress(NothingVisible):  # `state` below decides whether the key is gone.
                self._with_versions(_split_key_id(key_id)[0], remove)
            if self.state(key_id) != "destroyed":
                raise KeyRefused(f"the key {key_id} is still there after it was destroyed")
        return Destruction(complete=True)

    def state(self, key_id: str) -> KekState:
        """Returns the state of a key version in the PKCS#11 token.

        A token keeps no trace of a destroyed key. So a missing version counts as destroyed if the token shows
        a later one, or shows the default key and nothing under this label. A token with only earlier versions
        may be an older copy, which proves nothing: then this raises KeyGone.
        """
        label, number = _split_key_id(key_id)
        try:
            versions = self._with_versions(label, list)
        except NothingVisible:
            versions = []
            try:
                self.current_id("")
            except KeyGone as error:  # A token that shows no key at all proves nothing.
                raise KeyRefused(str(error)) from None
        else:
            if _find(versions, key_id) is not None:
                self._settling.mark_confirmed(key_id)
                return "enabled"
            if number < versions[-1].number:
                return "destroyed"
        missing = f"the token {self._config.token} has no key {key_id}"
        if not self._settling.trusts_not_found(key_id):
            raise ProviderUnavailable(
                f"{missing}, or the key is not known everywhere yet in the HSM; try again later"
            )
        if versions:
            raise KeyGone(f"{missing} and no later version, so it may be an older copy of the token")
        return "destroyed"

    def describe(self, key: str) -> list[KekInfo]:
        """The versions that exist. A token keeps no trace of destroyed ones."""
        versions = self._with_versions(key, list)
        return [KekInfo(each.key_id, each.created_ms, "enabled", each is versions[-1]) for each in versions]

    def close(self) -> None:
        TOKENS.close(self._config)

    def _with_versions[T](self, key: str, work: Callable[[list[_TokenKey]], T]) -> T:
        """Run `work` with the versions of a key, oldest first. There is at least one."""
        label = key or self._config.key
        if not is_key_name(label):
            raise KeyRefused("the label of a key must be at most 128 characters of A-Z a-z 0-9 . _ -")
        search = {
            Attribute.CLASS: ObjectClass.SECRET_KEY,
            Attribute.KEY_TYPE: KeyType.AES,
            Attribute.TOKEN: True,
            Attribute.LABEL: label,
        }

        def found(session: Any) -> T:
            keys = list(session.get_objects(search))
            versions = sorted(
                map(partial(_version, label), keys), key=lambda each: (each.number, each.key_id)
            )
            if not versions:
                raise NothingVisible(f"the token {self._config.token} has no AES key {label}")
            if len(versions) > 1 and versions[1].number == 1:
                raise KeyRefused(f"several keys were made by hand with the label {label}: relabel the newer")
            return work(versions)

        return TOKENS.call(self._config, found)


def _version(label: str, key: Any) -> _TokenKey:
    own_id = key[Attribute.ID]
    rotated = _ROTATED.fullmatch(own_id)
    number, created_ms = (int(rotated["number"]), int(rotated["ms"])) if rotated else (1, None)
    return _TokenKey(number, created_ms, f"{label}:v{number}-{sha256(own_id).hexdigest()[:8]}", key)


def _split_key_id(key_id: str) -> tuple[str, int]:
    """Splits a KEK id into the key's label and the version number."""
    found = _ID.fullmatch(key_id)
    if found is None:
        raise KeyRefused(f"{key_id!r} is not the id of a key in a PKCS#11 token")
    return found["label"], int(found["number"])


def _find(versions: list[_TokenKey], key_id: str) -> _TokenKey | None:
    return next((each for each in versions if each.key_id == key_id), None)


def _encrypt(version: _TokenKey, plain: bytes, associated: bytes) -> bytes:
    if not hasattr(version.key, "encrypt"):
        raise KeyRefused(f"the PKCS#11 key {version.key_id} may not encrypt")
    nonce = os.urandom(NONCE_BYTES)
    parameters = GCMParams(nonce, associated)
    return nonce + bytes(version.key.encrypt(plain, mechanism=Mechanism.AES_GCM, mechanism_param=parameters))


def _decrypt(version: _TokenKey, blob: bytes, associated: bytes) -> bytes:
    if not hasattr(version.key, "decrypt"):
        raise KeyRefused(f"the PKCS#11 key {version.key_id} may not decrypt")
    parameters = GCMParams(blob[:NONCE_BYTES], associated)
    return bytes(
        version.key.decrypt(blob[NONCE_BYTES:], mechanism=Mechanism.AES_GCM, mechanism_param=parameters)
    )
