"""Remembers the passwords that the provider has refused, so that repeating one locks no account.

Clients repeat a wrong password many times a minute, and a directory counts each try against the account.

- An entry is a keyed hash of name and password. Only this process has the key, and nothing is stored.
- Spellings of a name that differ in case or spaces share their entries only if the provider says that they
  share an account. Otherwise a refusal of the unknown `Ann` would keep `ann` out. Clearing finds them all.
- The first hold is short, because a slow bind or a locked account fails a right password too. Each further
  hold is long, so a wrong password is sent at most twice in any 15 minutes.
- An entry ends only by age, by a login, or when an administrator clears it. So no flood can push one out.
- Once half of the room is taken, each address gets only a little of the rest.
"""

from __future__ import annotations

import hmac
from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from rivven.identity.external_principal_names import fold_name

FIRST_HOLD_SECS = 45
"""How long a password is not sent to the provider after its first failure."""

REFUSAL_SECS = 15 * 60
"""The same after each further failure. A repetition during a hold does not prolong it."""

KEPT_SECS = 2 * REFUSAL_SECS
"""An entry outlasts its hold, so that a client which never gives up gets no second short one."""

REFUSALS_MAX = 40_000
"""Pool (Workers): refused passwords that a node remembers. Refusal: the password provider is asked each time.
Share: half, and then 100 for each address. Kept in: identity.providers.refused_passwords.
"""

_SHARE_OF_AN_ADDRESS = 100


class Attempt(NamedTuple):
    """The keyed hashes that stand for a name and a password."""

    name: bytes
    """The same for all spellings."""
    password: bytes


class _Refusal(NamedTuple):
    at: float
    hold_secs: float
    peer: str
    was_answered: bool


class RefusedPasswords:
    """The refusals of one node. It runs on the event loop."""

    def __init__(self, monotonic: Callable[[], float], secret: bytes, *, ignores_case: bool) -> None:
        self._monotonic = monotonic
        self._secret = secret
        self._ignores_case = ignores_case
        self._refusals: OrderedDict[Attempt, _Refusal] = OrderedDict()
        """The oldest comes first."""
        self._count_of_peer = Counter[str]()

    def attempt_of(self, user: str, password: str) -> Attempt:
        name = self._hash(b"name", _fold(user))
        account = name if self._ignores_case else self._hash(b"name", user)
        return Attempt(name, self._hash(b"password" + account, password))

    def __contains__(self, attempt: Attempt) -> bool:
        """Whether the password is held back now."""
        self._drop_expired()
        refusal = self._refusals.get(attempt)
        return refusal is not None and self._monotonic() - refusal.at < refusal.hold_secs

    def was_answered(self, attempt: Attempt) -> bool:
        """Whether the provider has refused a remembered password, or has only stayed silent about it."""
        return self._refusals[attempt].was_answered

    def remember(self, attempt: Attempt, peer: str, *, was_answered: bool = True) -> None:
        if attempt in self:
            return
        if earlier := self._refusals.pop(attempt, None):
            self._refusals[attempt] = _Refusal(self._monotonic(), REFUSAL_SECS, earlier.peer, was_answered)
        elif self._has_room_for(peer):
            self._refusals[attempt] = _Refusal(self._monotonic(), FIRST_HOLD_SECS, peer, was_answered)
            self._count_of_peer[peer] += 1

    def forget(self, attempt: Attempt) -> None:
        """Notes that the provider has accepted the password, so that its next hold is short again."""
        if attempt in self._refusals:
            self._drop(attempt)

    def clear(self, user: str) -> int:
        """Forgets the refused passwords of a name, and returns their number."""
        self._drop_expired()
        name = self._hash(b"name", _fold(user))
        attempts = [attempt for attempt in self._refusals if attempt.name == name]
        for attempt in attempts:
            self._drop(attempt)
        return len(attempts)

    def _hash(self, purpose: bytes, text: str) -> bytes:
        return hmac.digest(self._secret, purpose + b"\0" + text.encode(), "sha256")

    def _has_room_for(self, peer: str) -> bool:
        if len(self._refusals) < REFUSALS_MAX // 2:
            return True
        return len(self._refusals) < REFUSALS_MAX and self._count_of_peer[peer] < _SHARE_OF_AN_ADDRESS

    def _drop_expired(self) -> None:
        now = self._monotonic()
        while self._refusals:
            attempt, refusal = next(iter(self._refusals.items()))
            if now - refusal.at < KEPT_SECS:
                return
            self._drop(attempt)

    def _drop(self, attempt: Attempt) -> None:
        peer = self._refusals.pop(attempt).peer
        self._count_of_peer[peer] -= 1
        if not self._count_of_peer[peer]:
            del self._count_of_peer[peer]


def _fold(user: str) -> str:
    return " ".join(fold_name(user).split())
