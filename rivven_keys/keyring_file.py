"""The provider `file`: KEKs in a keyring on this machine, mode 0600, optionally sealed with a passphrase.

Every call reads the file, which takes microseconds, and decodes it if it has changed. Changes by other
processes and a removed keyring are therefore noticed at once. A change rereads the file under a lock, and is
durable before it takes effect. Destroying a KEK is complete when the call returns, but does not affect other
copies of the file, as `rivven keys shred` points out.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from rivven_keys import key_file
from rivven_keys.files import KeyFileSystem, PrivateFiles
from rivven_keys.key_file import KeyFileRefused, disk_failures
from rivven_keys.keyring import (
    KEY_BYTES,
    NONCE_BYTES,
    SALT_BYTES,
    TAG_BYTES,
    Keyring,
    KeyringUnreadable,
    PassphraseCosts,
    decode,
    split_sealed,
)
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
)
from rivven_keys.secret_reference import SecretReference
from rivven_shared.clock import SystemClock
from rivven_shared.extras import CLIENT_PACKAGES, importing
from rivven_shared.per_process import ProcessLock

MAGIC: Final = b"RVKR"
SEALED: Final = 1
"""The flag in a keyring file's header that says that the keyring is encrypted with a passphrase."""
KEYRING_NAME: Final = "keyring"
_SUFFIX_BYTES: Final = 4
"""Random part of a KEK's id."""

Entropy = Callable[[int], bytes]


class KeyringAway(KeyGone):
    """The keyring is missing. This does not mean that its keys were destroyed."""


class KeyringFile:
    """The key provider that keeps its key encryption keys in one local file, and can rotate and destroy them.

    Threads may share it.
    """

    name = "file"

    def __init__(
        self,
        files: KeyFileSystem,
        path: str,
        passphrase: Callable[[], str] | None = None,
        entropy: Entropy = os.urandom,
        now_ms: Callable[[], int] | None = None,
        *,
        read_only: bool = False,
    ) -> None:
        """Creates the provider for a keyring file.

        The function `passphrase` is called only when the file must be decrypted, so that the passphrase is
        not kept in memory. With `read_only` no file is ever written or created, and changes are refused.
        """
        self._read_only = read_only
        self._files = files
        self._path = path
        self._passphrase = passphrase
        self._entropy = entropy
        self._now_ms = now_ms or SystemClock().now_ms
        self._lock = ProcessLock()
        self._digest = b""
        self._keyring = Keyring()
        self._costs: PassphraseCosts | None = None
        self._sealing_key = b""

    def current_id(self, key: str) -> str:
        with self._reading() as keyring:
            return keyring.current(key).key_id

    def wrap(self, key: str, plain: bytes, context: Mapping[str, str]) -> WrappedKey:
        if len(plain) > PLAIN_BYTES_MAX:
            raise KeyRefused(
                f"the key is too large: {len(plain)} bytes are more than a key provider can wrap"
            )
        nonce = self._entropy(NONCE_BYTES)
        with self._reading() as keyring:
            kek = keyring.current(key)
            sealed = _aead(kek.key).encrypt(nonce, plain, _associated(kek.key_id, context))
            return WrappedKey(self.name, kek.key_id, nonce + sealed)

    def unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:

        if wrapped.provider != self.name:
            raise KeyRefused(f"the key was wrapped by {wrapped.provider}, not by a keyring file")
        with self._reading() as keyring:
            kek = keyring.find(wrapped.key_id)
            if kek is None:
                raise KeyGone(f"{self._path}: the keyring has no key {wrapped.key_id}")
            if kek.destroyed:
                raise KeyGone(f"{self._path}: the key {wrapped.key_id} was destroyed")
            nonce, sealed = wrapped.blob[:NONCE_BYTES], wrapped.blob[NONCE_BYTES:]
            try:
                if len(sealed) < TAG_BYTES:
                    raise InvalidTag
                return _aead(kek.key).decrypt(nonce, sealed, _associated(kek.key_id, context))
            except InvalidTag:
                raise KeyMismatch(
                    f"{self._path}: the key that {wrapped.key_id} wrapped cannot be unwrapped: it is "
                    "damaged, or belongs to another topic or cluster"
                ) from None

    def rotate(self, key: str) -> str:
        with self._changing() as keyring:
            suffix = self._entropy(_SUFFIX_BYTES).hex()
            made = keyring.add(key, bytearray(self._entropy(KEY_BYTES)), self._now_ms(), suffix)
        return made.key_id

    def destroy(self, key_id: str) -> Destruction:
        with self._not_away(), self._changing(erase=True) as keyring:
            keyring.destroy(key_id)
        return Destruction(complete=True)

    def state(self, key_id: str) -> KekState:
        with self._not_away(), self._reading() as keyring:
            kek = keyring.find(key_id)
            if kek is None:
                raise KeyGone(f"{self._path}: the keyring has no key {key_id}")
            return kek.state

    def describe(self, key: str) -> list[KekInfo]:
        with self._reading() as keyring:
            current = keyring.current(key)
            return [KekInfo(kek.key_id, kek.created_ms, kek.state, kek is current) for kek in keyring.of(key)]

    def close(self) -> None:
        """Overwrite the keys in memory; a later call would read the file again."""
        with self._lock:
            self._forget()

    def create(self) -> str:
        """Create the directory and file with a first KEK; return its id. Raises KeyRefused if it exists."""
        self._require_writable()
        key_file.make_directory(self._files, self._path.rpartition("/")[0] or ".")
        with self._lock, self._exclusively():
            with disk_failures(self._path):
                there = self._files.exists(self._path)
            if there:
                raise KeyRefused(f"{self._path} exists: a keyring is never replaced")
            self._forget()
            keyring = Keyring()
            suffix = self._entropy(_SUFFIX_BYTES).hex()
            made = keyring.add("", bytearray(self._entropy(KEY_BYTES)), self._now_ms(), suffix)
            self._store(keyring)
            return made.key_id

    # -- the file --------------------------------------------------------------------------------------------

    @contextmanager
    def _reading(self) -> Iterator[Keyring]:
        with self._lock:
            yield self._load()

    @contextmanager
    def _changing(self, erase: bool = False) -> Iterator[Keyring]:
        """Yield the keyring for changes. It is stored if the block succeeds, and reread if it fails."""
        with self._lock, self._exclusively():
            keyring = self._load()
            try:
                yield keyring
                self._store(keyring, erase)
            except BaseException:
                self._forget()
                raise

    @contextmanager
    def _not_away(self) -> Iterator[None]:
        """Report a missing keyring file as an outage, because KeyGone would mean that a key was destroyed."""
        try:
            yield
        except KeyringAway as error:
            raise ProviderUnavailable(str(error)) from None

    def _require_writable(self) -> None:
        if self._read_only:
            raise KeyRefused(f"{self._path}: the keyring was opened only for reading")

    @contextmanager
    def _exclusively(self) -> Iterator[None]:
        self._require_writable()
        with disk_failures(self._path):
            lock = self._files.lock(f"{self._path}.lock")
        if lock is None:
            raise ProviderUnavailable(f"{self._path}: another process is changing the keyring")
        try:
            yield
        finally:
            lock.release()

    def _load(self) -> Keyring:
        found = key_file.read(self._files, self._path, MAGIC, "keyring")
        if found is None:
            raise KeyringAway(
                f"{self._path}: there is no keyring; restore it, or make the first one: `rivven keys init`"
                " for a broker, create() in Python"
            )
        flags, payload = found
        digest = hashlib.sha256(bytes([flags]) + payload).digest()
        if digest != self._digest:
            try:
                keyring = decode(self._open(payload) if flags & SEALED else payload)
            except KeyringUnreadable as error:
                raise KeyFileRefused(f"{self._path}: {error}") from None
            to_seal = self._passphrase is not None and not flags & SEALED
            if to_seal and self._read_only:
                self._seal(bytearray())  # This fails as a writer would if the passphrase is unreadable.
            self._keyring.wipe()
            self._keyring, self._digest = keyring, digest
            if to_seal and not self._read_only:
                self._store(keyring, erase=True)  # A passphrase was added, so the unsealed file is erased.
        return self._keyring

    def _store(self, keyring: Keyring, erase: bool = False) -> None:
        """Write the file. The change is in effect when this returns."""
        content = keyring.encode()
        flags, payload = (SEALED, self._seal(content)) if self._passphrase is not None else (0, content)
        key_file.replace(self._files, self._path, MAGIC, payload, flags, erase=erase)
        self._digest = hashlib.sha256(bytes([flags]) + payload).digest()
        self._keyring = keyring
        content[:] = bytes(len(content))

    def _forget(self) -> None:
        self._keyring.wipe()
        self._keyring, self._digest = Keyring(), b""
        self._costs, self._sealing_key = None, b""

    # -- the passphrase --------------------------------------------------------------------------------------

    def _seal(self, content: bytearray) -> bytes:

        costs = self._costs or PassphraseCosts(self._entropy(SALT_BYTES))
        nonce = self._entropy(NONCE_BYTES)
        head = costs.encode()
        return head + nonce + AESGCM(self._derived(costs)).encrypt(nonce, bytes(content), MAGIC + head)

    def _open(self, payload: bytes) -> bytes:

        costs, nonce, sealed = split_sealed(payload)
        if self._passphrase is None:
            raise KeyRefused(f"{self._path}: the keyring is sealed with a passphrase: set file.passphrase")
        try:
            return AESGCM(self._derived(costs)).decrypt(nonce, sealed, MAGIC + costs.encode())
        except InvalidTag:
            self._costs, self._sealing_key = None, b""
            raise KeyMismatch(f"{self._path}: the passphrase does not open the keyring") from None

    def _derived(self, costs: PassphraseCosts) -> bytes:
        """Derives the encryption key from the passphrase, cached while salt and costs are unchanged."""
        if costs != self._costs:
            with importing("passphrases", CLIENT_PACKAGES):
                from argon2.low_level import Type, hash_secret_raw

            assert self._passphrase is not None
            try:
                secret = self._passphrase().encode()
            except ValueError as error:  # The message names the unreadable reference, not the secret.
                raise KeyRefused(f"file.passphrase: {error}") from None
            self._sealing_key = hash_secret_raw(
                secret, costs.salt, costs.passes, costs.memory_kib, costs.lanes, KEY_BYTES, Type.ID
            )
            self._costs = costs
        return self._sealing_key


def keyring_at(path: str | Path, passphrase: SecretReference | None = None) -> KeyringFile:
    """Returns a `KeyringFile` on the real file system, for programs other than the broker. The file is
    neither opened nor created yet.
    """
    return KeyringFile(PrivateFiles(), str(path), passphrase.reveal if passphrase is not None else None)


def _associated(key_id: str, context: Mapping[str, str]) -> bytes:
    return json.dumps([key_id, sorted(context.items())], separators=(",", ":")).encode()


def _aead(key: bytearray) -> AESGCM:

    return AESGCM(key)
