"""Checks SASL PLAIN and HTTP Basic passwords, so that an attacker's guesses do not block other logins.

Key derivations run on two threads. The queue is bounded for each address and in total. It is served in
rotation by address, and within an address by user name. When it is full, the newest attempt of the most
frequent name is refused, so guesses at one name only displace each other. The names of one tenant take their
turns together, and the tenant with the most attempts loses one first.

A password that was correct before goes first, and needs no derivation for a minute. It is remembered as a
keyed hash that only this process can compute, and that stops matching when the credential changes.

The rotation is not by tenant, because anybody can claim a tenant's name before a login.
"""

from __future__ import annotations

import asyncio
import hmac
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

from rivven.clock import Clock
from rivven.core.fair_share import move_to_back, tenant_of_holder
from rivven.errors import ErrorCode
from rivven.identity.authenticator import Authenticated, Entropy, Rejected
from rivven.identity.connection_admission import peer_of
from rivven.identity.decoy_credentials import shown_name
from rivven.identity.password_verifiers import PasswordVerifier
from rivven.identity.tokens.token_authentication import TokenAuthentication
from rivven.identity.users import Users
from rivven.text import HIDDEN

if TYPE_CHECKING:
    from rivven.identity.providers.provider_logins import ProviderLogins

THREADS = 2
"""Threads for key derivation. Each keeps a core busy, and the event loop needs one too."""

WAITING_PER_ADDRESS_MAX = 32
"""The queue limit per address, about four seconds of work. Clients would time out behind more."""

WAITING_MAX = 256
"""The total queue limit, a minute of work at 600,000 rounds. Longer waits exceed the login deadline.

Pool (Workers): password checks that wait for one of two threads. Refusal: `REQUEST_TIMED_OUT` (7); 503.
Share: nobody is authenticated yet; addresses and names take turns. Kept in: identity.password_check_queue.
"""

REMEMBERED_S = 60.0
"""Seconds for which a correct password is cached: enough for an application's clients to reconnect."""

REMEMBERED_MAX = 10_000
"""The size of the LRU cache of correct passwords, about 200 bytes each."""

PASSWORD_CHARACTERS_MAX = 1_024
USER_CHARACTERS_MAX = 256
"""Longer user names cannot be right, because names are limited when they are set."""

NO_ROOM_TEXT = "too many passwords wait to be checked; try again"
"""The refusal for a full queue. It reveals nothing about the user."""

TOKEN_PREFIX = "rvn_"  # noqa: S105 - how the text of any token begins


@dataclass(eq=False, slots=True)
class _Attempt:
    """One password waiting for a thread; several logins with the same one share it."""

    digest: bytes = field(repr=False)
    peer: str
    user: str
    password: str = field(repr=False)
    verifier: PasswordVerifier = field(repr=False)
    outcome: asyncio.Future[bool | None]
    """Whether the password is correct, or None if the queue was full."""
    logins: int = 0


class _Lanes:
    """The fair queue of password checks that wait for a thread. It only counts and orders them, and uses no
    threads itself.
    """

    def __init__(self, per_address_max: int, total_max: int) -> None:
        self._per_address_max = per_address_max
        self._total_max = total_max
        self._known: deque[_Attempt] = deque()
        self._peers: OrderedDict[str, OrderedDict[str, deque[_Attempt]]] = OrderedDict()
        self._held: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._known) + sum(self._held.values())

    def add(self, attempt: _Attempt, known: bool) -> list[_Attempt]:
        """Queues a password check. Returns the checks that were evicted from a full queue, which may include
        this one.
        """
        if known:  # bounded by REMEMBERED_MAX: each is a password that was right, and it is here once
            self._known.append(attempt)
            return []
        lane = self._peers.setdefault(attempt.peer, OrderedDict())
        lane.setdefault(attempt.user, deque()).append(attempt)
        self._held[attempt.peer] = self._held.get(attempt.peer, 0) + 1
        if self._held[attempt.peer] > self._per_address_max:
            return [self._evict_from_peer(attempt.peer)]
        if sum(self._held.values()) > self._total_max:
            return [self._evict_from_peer(max(self._held, key=self._held.__getitem__))]
        return []

    def remove(self, attempt: _Attempt) -> None:
        """Removes a password check from the queue, because no login waits for it any more. A check that is
        already running is not in the queue.
        """
        if attempt in self._known:
            self._known.remove(attempt)
            return
        lane = self._peers.get(attempt.peer)
        waiting = lane.get(attempt.user) if lane is not None else None
        if waiting is not None and attempt in waiting:
            waiting.remove(attempt)
            self._on_dequeued(attempt)

    def next(self) -> _Attempt | None:
        """Take the next password check from the queue. Passwords that were correct before go first. The
        others take turns by client address, and within an address by user name.
        """
        if self._known:
            return self._known.popleft()
        if not self._peers:
            return None
        peer, lane = next(iter(self._peers.items()))
        user, waiting = next(iter(lane.items()))
        attempt = waiting.popleft()
        self._peers.move_to_end(peer)
        lane.move_to_end(user)
        move_to_back(cast("dict[Hashable, Any]", lane), user)
        self._on_dequeued(attempt)
        return attempt

    def _evict_from_peer(self, peer: str) -> _Attempt:
        lane = self._peers[peer]
        held = Counter(tenant_of_holder(each.user) for waiting in lane.values() for each in waiting)
        # On a tie, choose the newest name, so that a login that already waits keeps its place.
        user = max(reversed(lane), key=lambda name: (held[tenant_of_holder(name)], len(lane[name])))
        dropped = lane[user].pop()
        self._on_dequeued(dropped)
        return dropped

    def _on_dequeued(self, attempt: _Attempt) -> None:
        lane = self._peers[attempt.peer]
        if not lane[attempt.user]:
            del lane[attempt.user]
        if not lane:
            del self._peers[attempt.peer]
        self._held[attempt.peer] -= 1
        if not self._held[attempt.peer]:
            del self._held[attempt.peer]


class PasswordVerifications:
    """Queues password checks fairly and runs them on threads; it is used on the event loop. `decoy(user)`
    returns a verifier for an unknown user, which takes as long as a real user's.
    """

    def __init__(
        self,
        users: Users,
        decoy: Callable[[str], PasswordVerifier],
        clock: Clock,
        entropy: Entropy,
        *,
        per_address_max: int = WAITING_PER_ADDRESS_MAX,
        total_max: int = WAITING_MAX,
        name_digest: Callable[[str], str] = lambda _login: HIDDEN,
    ) -> None:
        self._name_digest = name_digest
        self._users = users
        self._decoy = decoy
        self._clock = clock
        self._secret = entropy(32)
        self._lanes = _Lanes(per_address_max, total_max)
        self._attempts: dict[bytes, _Attempt] = {}
        self._right: OrderedDict[bytes, float] = OrderedDict()
        self._running = 0
        self._pool: ThreadPoolExecutor | None = None
        self.tokens: TokenAuthentication | None = None
        """The verifier of passwords that are API tokens, or None if tokens are not in use."""
        self.provider: ProviderLogins | None = None
        """Checks the passwords of users who are not local, if a password provider is configured."""
        self.derivations = 0
        self.refused_for_room = 0

    @property
    def waiting(self) -> int:
        """The number of passwords that wait for a thread."""
        return len(self._lanes)

    async def verify(self, user: str, password: str, host: str) -> Authenticated | Rejected:
        """Whether this is the user's password, for a login from address `host`. Never raises for any text.

        If the password is an API token, the login is as the token's owner and the user name is ignored.
        """
        if password.startswith(TOKEN_PREFIX) and self.tokens is not None:
            return self.tokens.verify(password, host=host, now_ms=self._clock.now_ms())
        provider = self.provider
        if provider and _is_plausible_login(user, password) and not provider.why_kept_local(user, password):
            step = await provider.verify(user, password, host)
            if not provider.why_kept_local(
                user, password
            ):  # This node may have learnt of the user meanwhile.
                return step
        return await self.verify_user_password(self._users, user, password, host)

    async def verify_user_password(
        self, users: Users, user: str, password: str, host: str, tenant: tuple[str, int] | None = None
    ) -> Authenticated | Rejected:
        """Check a user's password against the directory `users`. Unlike `verify`, this accepts no API
        token.

        The name and number of a `tenant` keep its users' places in the queue, and their cached passwords,
        apart from those of all other users.
        """
        whole = user if tenant is None else f"{user}@{tenant[0]}"
        shown = shown_name(user, self._name_digest(whole), exists=users.find(user) is not None)
        if not _is_plausible_login(user, password):
            return Rejected(f"the user name or password is too long, or is not valid text (user {shown})")
        identity = users.identity(user)
        verifier = users.password_verifier(user) or self._decoy(whole)
        key = user if tenant is None else f"@{tenant[0]}/{user}\0{tenant[1]}"  # No name has a zero.
        # A decoy's result is ignored, but it is awaited like a real one.
        right = await self._check_password(key, password, peer_of(host), identity, verifier)
        if right is None:
            # Do not call an unchecked password wrong. Clients retry after this answer.
            reason = f"too many logins are queued (user {shown} from {peer_of(host)})"
            return Rejected(reason, code=ErrorCode.REQUEST_TIMED_OUT, text=NO_ROOM_TEXT)
        if identity is None:
            return Rejected(f"wrong password (unknown user {shown})")
        if not right:
            return Rejected(f"wrong password (user {shown})")
        current = users.identity(user)
        if current is None or current.credential != identity.credential:
            return Rejected(f"the credential of user {shown} was changed or removed during the login")
        return current

    async def work[Result](self, derivation: Callable[[], Result]) -> Result:
        """Run another derivation on the same threads, for a password that an administrator sets. The callers
        are trusted, so this queue has no limit."""
        return await asyncio.get_running_loop().run_in_executor(self._threads(), derivation)

    def close(self) -> None:
        """Refuse the waiting attempts. Running derivations are left to finish."""
        while (attempt := self._lanes.next()) is not None:
            self._finish(attempt, None)
        if self._pool is not None:
            self._pool.shutdown(wait=False, cancel_futures=True)
            self._pool = None

    async def _check_password(
        self, user: str, password: str, peer: str, identity: Authenticated | None, verifier: PasswordVerifier
    ) -> bool | None:
        version = identity.credential.version if identity is not None else -1
        digest = self._digest(user, password, version)
        since = self._right.get(digest)
        if since is not None and self._clock.monotonic() - since < REMEMBERED_S:
            self._right.move_to_end(digest)
            return True
        attempt = self._attempts.get(digest)
        joined = attempt is not None
        if attempt is None:
            future: asyncio.Future[bool | None] = asyncio.get_running_loop().create_future()
            attempt = _Attempt(digest, peer, user, password, verifier, future)
            self._attempts[digest] = attempt
            for dropped in self._lanes.add(attempt, known=since is not None):
                self._finish(dropped, None)
            self._serve()
        outcome = await self._wait(attempt)
        if outcome is None and joined:  # it was queued under another address; use our own queue
            return await self._check_password(user, password, peer, identity, verifier)
        return outcome

    async def _wait(self, attempt: _Attempt) -> bool | None:
        attempt.logins += 1
        try:
            return await asyncio.shield(attempt.outcome)
        finally:
            attempt.logins -= 1
            if not attempt.logins and not attempt.outcome.done():  # all waiting peers have disconnected
                self._lanes.remove(attempt)

    def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        while self._running < THREADS and (attempt := self._lanes.next()) is not None:
            self._running += 1
            self.derivations += 1
            work = loop.run_in_executor(self._threads(), attempt.verifier.check, attempt.password)
            work.add_done_callback(lambda done, attempt=attempt: self._on_check_done(attempt, done))  # type: ignore[misc]

    def _threads(self) -> ThreadPoolExecutor:
        if self._pool is None:
            self._pool = ThreadPoolExecutor(THREADS, thread_name_prefix="rivven-passwords")
        return self._pool

    def _on_check_done(self, attempt: _Attempt, done: asyncio.Future[bool]) -> None:
        self._running -= 1
        if done.cancelled():
            self._finish(attempt, None)
            return
        failed = done.exception() is not None  # the login fails if Argon2id runs out of memory
        right = not failed and done.result()
        if right:
            self._right[attempt.digest] = self._clock.monotonic()
            self._right.move_to_end(attempt.digest)
            if len(self._right) > REMEMBERED_MAX:
                self._right.popitem(last=False)
        self._finish(attempt, right)
        self._serve()

    def _finish(self, attempt: _Attempt, outcome: bool | None) -> None:
        if self._attempts.get(attempt.digest) is attempt:
            del self._attempts[attempt.digest]
        self.refused_for_room += outcome is None
        if not attempt.outcome.done():
            attempt.outcome.set_result(outcome)

    def _digest(self, user: str, password: str, version: int) -> bytes:
        name, secret = user.encode(), password.encode()
        message = b"%d %d\0%s%s" % (version, len(name), name, secret)
        return hmac.digest(self._secret, message, "sha256")


def _is_plausible_login(user: str, password: str) -> bool:
    return _is_plausible_text(user, USER_CHARACTERS_MAX) and _is_plausible_text(
        password, PASSWORD_CHARACTERS_MAX
    )


def _is_plausible_text(text: str, characters_max: int) -> bool:
    if len(text) > characters_max or "\0" in text:  # HMAC ignores trailing zeros in a key
        return False
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
