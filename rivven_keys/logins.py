"""Remembers which logins a key provider has refused, so that this process does not lock its account.

Vault locks an AppRole after five refused logins in a row, and an HSM its PIN after a few. Tokens, Kubernetes
and the cloud services lock nothing, so their logins are not recorded.

A provider asks `LOGINS.is_held` before it sends a credential, and tells `LOGINS.note` the result. A changed
credential is another `Login`, and so is sent at once. Nothing here holds a secret.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from rivven_keys.settings import Pkcs11Settings, VaultSettings
from rivven_shared.clock import Clock, SystemClock
from rivven_shared.per_process import ProcessLock

PAUSE_SECONDS: Final = 1200.0
"""How long a refused credential rests. By default, Vault forgets its count after 15 minutes without one."""

SHORT_MARK: Final = 3
"""How many digits of a digest identify a PIN or password. More would give away one that is nearly right."""

REMEMBERED: Final = 64
"""How many logins a process remembers. It forgets the oldest first."""


@dataclass(frozen=True, slots=True)
class Login:
    """One credential for one account. Both are given as digests, so that nodes can compare them."""

    account: str
    """What the provider would lock."""
    mark: str
    only_once: bool = False
    """Whether the provider never forgets a refusal, so that no pause makes a second attempt safe."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """The latest result of a login."""

    login: Login
    refused: bool
    age_seconds: float

    @property
    def rests(self) -> bool:
        """Whether the login was refused, and must not be repeated yet."""
        return self.refused and (self.login.only_once or self.age_seconds < PAUSE_SECONDS)


def digest(*parts: object) -> str:
    return sha256(":".join(map(str, parts)).encode(errors="replace")).hexdigest()


def approle_login(vault: VaultSettings, secret_id: str) -> Login:
    auth = vault.auth
    role = digest(vault.address.rstrip("/"), vault.namespace, auth.mount or auth.method, auth.role_id)
    return Login(role, digest(secret_id))


def token_login(token: Pkcs11Settings, pin: str) -> Login:
    mark = digest(token.token, pin)[:SHORT_MARK]
    return Login(digest("pkcs11", token.module, token.token), mark, only_once=True)


class Logins:
    """The results of a process's logins. Threads may share it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = ProcessLock()
        self._results: dict[Login, tuple[bool, float]] = {}
        """Whether each login was refused, and when. An account has either refusals or one acceptance."""
        self._held_until: dict[Login, float] = {}

    def note(self, login: Login, *, refused: bool) -> None:
        """Records a result. An acceptance ends the account's refusals, as it does at the provider."""
        with self._lock:
            kept = [
                (other, (was_refused, at))
                for other, (was_refused, at) in self._results.items()
                if other.account != login.account or (refused and was_refused and other != login)
            ]
            self._results = dict([*kept, (login, (refused, self._clock.monotonic()))][-REMEMBERED:])
            if not refused:
                self._held_until.pop(login, None)

    def hold(self, login: Login, seconds: float) -> None:
        """Keeps this process from trying a login, because another process knows that it is refused."""
        with self._lock:
            now = self._clock.monotonic()
            self._held_until = {other: until for other, until in self._held_until.items() if until > now}
            self._held_until[login] = now + seconds

    def is_held(self, login: Login) -> bool:
        """Whether the login must count as refused, without an attempt."""
        if self._clock.monotonic() < self._held_until.get(login, -math.inf):
            return True
        return any(attempt.login == login and attempt.rests for attempt in self.attempts())

    def attempts(self) -> list[Attempt]:
        with self._lock:
            now = self._clock.monotonic()
            return [Attempt(login, refused, now - at) for login, (refused, at) in self._results.items()]


LOGINS: Final = Logins(SystemClock())
