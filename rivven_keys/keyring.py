"""The format of a keyring file, which holds KEKs by name and may be sealed with a passphrase.

    keyring     u32 number of KEKs, then for each, oldest first:
                u8 length, name | u8 length, id | created u64 ms | state u8 (1 enabled, 0 destroyed) | key 32
    sealed one  salt 16 | passes u32 | memory u32 KiB | lanes u32 | nonce 12 | AES-256-GCM(keyring) | tag 16

Big endian. The key of a sealed one is Argon2id (RFC 9106) of the passphrase; salt and costs are associated
data. The current KEK of a name is the newest one that is not destroyed. A destroyed KEK keeps its entry, with
zeros for a key, so that its id is never reused and destroying it twice is no error.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from struct import Struct
from typing import Final

from rivven_keys.provider import KekState, KeyGone, KeyRefused

MAGIC: Final = b"RVKR"
KEY_BYTES: Final = 32
SALT_BYTES: Final = 16
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16
KEKS_MAX: Final = 10_000
"""Most KEKs in one file: one a day for 27 years.

Limit (Keys of encrypted storage): keys of a keyring file. Refusal: 422.
"""

PASSES, MEMORY_KIB, LANES = 3, 65_536, 4
"""The Argon2id costs for deriving a key from a keyring's passphrase, from the second recommendation in RFC
9106, section 4.

They take about 0.1 s for each start.
"""
_COSTS_MAX: Final = (100, 1 << 20, 64)
"""The highest Argon2id costs that a keyring file may ask for: a gibibyte of memory and seconds of work."""

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{0,128}")
_count = Struct(">I")
_entry = Struct(f">QB{KEY_BYTES}s")
_costs = Struct(f">{SALT_BYTES}sIII")


class KeyringUnreadable(ValueError):
    """The bytes are not a keyring. The message says why, without quoting them."""


@dataclass(slots=True)
class Kek:
    """One key encryption key."""

    name: str
    key_id: str
    created_ms: int
    destroyed: bool
    key: bytearray = field(repr=False)

    @property
    def state(self) -> KekState:
        """The state as a provider reports it."""
        return "destroyed" if self.destroyed else "enabled"

    def wipe(self) -> None:
        """Overwrite the key in memory."""
        self.key[:] = bytes(len(self.key))


@dataclass(frozen=True, slots=True)
class PassphraseCosts:
    """Salt and costs of Argon2id."""

    salt: bytes = field(repr=False)
    passes: int = PASSES
    memory_kib: int = MEMORY_KIB
    lanes: int = LANES

    def encode(self) -> bytes:
        return _costs.pack(self.salt, self.passes, self.memory_kib, self.lanes)


class Keyring:
    """The key encryption keys (KEKs) of one keyring file, in memory.

    Its methods change only this object, and the caller writes it to the file.
    """

    def __init__(self, keks: Iterable[Kek] = ()) -> None:
        self._keks = list(keks)

    def current(self, name: str) -> Kek:
        """Returns the current key encryption key with this name. Raises KeyGone if there is none."""
        for kek in reversed(self._keks):
            if kek.name == name and not kek.destroyed:
                return kek
        raise KeyGone(f"the keyring has no key {name!r}" if name else "the keyring has no key")

    def find(self, key_id: str) -> Kek | None:
        """Returns the key encryption key with this id, even if it was destroyed."""
        return next((kek for kek in self._keks if kek.key_id == key_id), None)

    def of(self, name: str) -> list[Kek]:
        """Returns all key encryption keys with this name, oldest first."""
        return [kek for kek in self._keks if kek.name == name]

    def add(self, name: str, key: bytearray, now_ms: int, suffix: str) -> Kek:
        """Add a KEK and make it current. `suffix` is random, so that two copies of a keyring that both stay
        in use never give different keys the same id. Raises KeyRefused."""
        if not is_key_name(name):
            raise KeyRefused("the name of a key must be at most 128 characters of A-Z a-z 0-9 . _ -")
        if len(self._keks) >= KEKS_MAX:
            raise KeyRefused(f"the keyring has {KEKS_MAX} keys already, which is the limit")
        label = f"{name}:" if name else ""
        kek = Kek(name, f"{label}k{len(self.of(name)) + 1}-{suffix}", now_ms, False, key)
        self._keks.append(kek)
        return kek

    def destroy(self, key_id: str) -> None:
        """Forget a KEK's bytes. Raises KeyGone for an unknown one, KeyRefused for the current one."""
        kek = self.find(key_id)
        if kek is None:
            raise KeyGone(f"the keyring has no key {key_id}")
        if not kek.destroyed and kek is self.current(kek.name):
            raise KeyRefused(f"{key_id} is the current key: rotate first, before you destroy it")
        kek.destroyed = True
        kek.wipe()

    def copy(self) -> Keyring:
        return Keyring(replace(kek, key=bytearray(kek.key)) for kek in self._keks)

    def wipe(self) -> None:
        """Overwrite every key in memory."""
        for kek in self._keks:
            kek.wipe()

    def encode(self) -> bytearray:
        """The bytes of the file; the caller overwrites them after use."""
        content = bytearray(_count.pack(len(self._keks)))
        for kek in self._keks:
            for text in (kek.name, kek.key_id):
                content.append(len(text))
                content += text.encode("ascii")
            content += _entry.pack(kek.created_ms, not kek.destroyed, kek.key)
        return content


def is_key_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def key_name_in(key_id: str) -> str:
    """Returns the name under which a keyring has the KEK with this id."""
    return key_id.rpartition(":")[0]


def is_first_kek(key_id: str) -> bool:
    """Whether this is the id of a keyring's first KEK of its name, which no rotation has made."""
    return key_id.rpartition(":")[2].startswith("k1-")


def decode(content: bytes | bytearray) -> Keyring:
    """The keyring in the bytes of a file. Raises KeyringUnreadable."""
    reader = _FieldReader(content)
    count = int(_count.unpack(reader.take(_count.size))[0])
    if count > KEKS_MAX:
        raise KeyringUnreadable(f"the keyring claims {count} keys, more than it can hold")
    keks = []
    for _ in range(count):
        name, key_id = reader.text(), reader.text()
        created_ms, enabled, key = _entry.unpack(reader.take(_entry.size))
        keks.append(Kek(name, key_id, created_ms, not enabled, bytearray(key)))
    if not reader.ended:
        raise KeyringUnreadable("the keyring has bytes after its end")
    return Keyring(keks)


def split_sealed(payload: bytes) -> tuple[PassphraseCosts, bytes, bytes]:
    """Splits an encrypted keyring into Argon2id costs, nonce and ciphertext. Raises KeyringUnreadable."""
    least = _costs.size + NONCE_BYTES + TAG_BYTES
    if len(payload) < least:
        raise KeyringUnreadable(f"the keyring is cut short: its {len(payload)} bytes are fewer than {least}")
    costs = PassphraseCosts(*_costs.unpack_from(payload))
    given = (costs.passes, costs.memory_kib, costs.lanes)
    if min(given) < 1 or any(cost > most for cost, most in zip(given, _COSTS_MAX, strict=True)):
        raise KeyringUnreadable(
            "the keyring's costs for deriving a key from its passphrase are outside the allowed range"
        )
    sealed_at = _costs.size + NONCE_BYTES
    return costs, payload[_costs.size : sealed_at], payload[sealed_at:]


class _FieldReader:
    """Reads the fields of a keyring one after another."""

    def __init__(self, content: bytes | bytearray) -> None:
        self._content = content
        self._at = 0

    @property
    def ended(self) -> bool:
        return self._at == len(self._content)

    def take(self, size: int) -> bytes:
        taken = bytes(self._content[self._at : self._at + size])
        if len(taken) != size:
            raise KeyringUnreadable("the keyring is cut short")
        self._at += size
        return taken

    def text(self) -> str:
        try:
            return self.take(self.take(1)[0]).decode("ascii")
        except UnicodeDecodeError:
            raise KeyringUnreadable("the keyring has a name that is not ASCII text") from None
