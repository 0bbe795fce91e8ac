"""Logs users in through the password provider, for SASL PLAIN and for HTTP Basic alike.

A login passes these steps:

1. What may be a secret of this broker never leaves it: see `why_kept_local`.
2. A password that was correct a moment ago needs no call. It is remembered as a keyed hash, whose key only
   this process has. Logins with the same name and password share one call. A password that was refused
   needs none either: see `refused_passwords`.
3. The node catches up with the cluster's metadata and repeats step 1, because the name may be a new user's.
4. Calls wait in bounded numbers, and addresses take turns.
5. The identity is made from the `Standing` of its user, and its names must not be local ones.

A standing is the answer to the newest question about a user, whether a login or a lookup has asked it. Cached
passwords, sessions and tokens are all judged by it, so a slow answer cannot undo a later refusal.
"""

from __future__ import annotations

import asyncio
import hmac
import math
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import NamedTuple
from weakref import WeakValueDictionary

from rivven.clock import Clock
from rivven.cluster.metadata.token_records import Token
from rivven.config.password_provider import PasswordProviderConfig
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.authenticator import PROVIDER, Authenticated, Credential, LoginObserver, Rejected
from rivven.identity.authenticator_services import AuthenticationServices
from rivven.identity.bearer import OWN_PREFIX
from rivven.identity.connection_admission import peer_of
from rivven.identity.external_principal_names import GROUPS_MAX, ExternalGroups, ExternalNames, fold_name
from rivven.identity.password_provider import Identity, ProviderAnswer, Refused, Unavailable
from rivven.identity.passwords import PASSWORD_LENGTH_MIN
from rivven.identity.providers.provider_calls import ProviderCalls
from rivven.identity.providers.refused_passwords import REFUSAL_SECS, Attempt, RefusedPasswords
from rivven.identity.users import group_change
from rivven.rights.authorizer import Subject
from rivven.telemetry import Metrics
from rivven.text import HIDDEN
from rivven.types import Principal
from rivven_shared.names.principals import USER
from rivven_shared.realms import split_login

CALLS_MAX = 1_024
"""The most logins with distinct passwords that wait for the provider, each for at most its time-out.

Pool (Workers): logins that wait for the password provider. Refusal: `REQUEST_TIMED_OUT` (7); 503.
Share: nobody is authenticated yet; addresses take turns.
Kept in: identity.providers.provider_logins, identity.providers.provider_calls.
"""

CALLS_PER_ADDRESS_MAX = 64
"""Limit (Authentication): logins of an address that wait for the password provider. Refusal:
`REQUEST_TIMED_OUT` (7); 503."""

REMEMBERED = 10_000
"""The number of correct passwords that are kept, and of standings beside those of the users who are looked
up. The oldest are forgotten first.
"""

ROUNDS_PER_RECHECK = 3
"""Divides `recheck_secs` among the cache, the pause between lookups, and the lookups themselves."""

UNAVAILABLE_TEXT = "the password cannot be checked now; try again"

_REFUSED_BEFORE = Refused(
    f"it is not asked: it has refused this password in the last {REFUSAL_SECS // 60} minutes"
)
_UNANSWERED_BEFORE = Unavailable(
    f"it is not asked: it gave no answer for this password in the last {REFUSAL_SECS // 60} minutes"
)


class Standing(NamedTuple):
    """What the provider has last said of a user. `groups` is None if the user may no longer log in."""

    groups: tuple[str, ...] | None
    asked_at: float
    asked_at_ms: int
    deny_only_groups: tuple[str, ...] = ()
    entry_ids: tuple[str, ...] = ()
    is_disabled: bool = False

    def is_of_another_entry(self, entry_ids: tuple[str, ...]) -> bool:
        """A provider without ids cannot tell namesakes apart."""
        return bool(self.entry_ids and entry_ids) and set(entry_ids).isdisjoint(self.entry_ids)


class ClusterView(NamedTuple):
    """What the logins need of the metadata, beside the local users."""

    catch_up: Callable[[float], Awaitable[None]]
    """Waits so many seconds for all committed changes. Raises RivvenError or TimeoutError."""
    has_token: Callable[[str], bool]
    """Whether a text is the id of an API token, also of a tenant's."""


class ProviderLogins:
    """The logins and the standings of the provider's users on this node. It runs on the event loop."""

    def __init__(
        self,
        section: PasswordProviderConfig,
        calls: ProviderCalls,
        local: AuthenticationServices,
        cluster: ClusterView,
        names: ExternalNames,
        clock: Clock,
        metrics: Metrics,
        tasks: Tasks,
        secret: bytes,
    ) -> None:
        self.section = section
        self.calls = calls
        self._local = local
        self._cluster = cluster
        self._names = names
        self._clock = clock
        self._metrics = metrics
        self._tasks = tasks
        self._secret = secret
        self.round_secs = section.recheck_secs / ROUNDS_PER_RECHECK
        self._cache_secs = min(section.cache_secs, self.round_secs)
        self._correct: OrderedDict[bytes, tuple[str, float]] = OrderedDict()
        """By the hash of name and password: the provider's spelling of the name, and when it was asked."""
        self._accepted_at: OrderedDict[str, float] = OrderedDict()
        """By the name as it was typed: when its newest password in `_correct` was asked about."""
        self._newest_password: OrderedDict[str, tuple[float, Attempt]] = OrderedDict()
        """By the provider's spelling of the name: the only password that the cache serves, and its time."""
        self.refused = RefusedPasswords(clock.monotonic, secret, ignores_case=calls.ignores_case)
        self._standings: OrderedDict[str, Standing] = OrderedDict()
        self.users_looked_up = 0
        """How many users the rechecks ask about. A refusal that is forgotten would end no session."""
        self.users_unchecked = 0
        """How many of them the latest round could not look up."""
        self._asking: dict[bytes, asyncio.Task[ProviderAnswer]] = {}
        self._asking_from = Counter[str]()
        self._turns = WeakValueDictionary[str, asyncio.Semaphore]()
        self._locks = WeakValueDictionary[Attempt, asyncio.Lock]()
        """Held while asking, so that another spelling of the name waits for the answer."""
        self._local_names: tuple[int, frozenset[str]] | None = None
        self.on_groups: list[LoginObserver] = []
        """Called with each new statement of a user's groups, the deny-only ones included."""
        self.on_answer: list[Callable[[Principal, Sequence[str] | None, bool, float], object]] = []
        """Called with a user, its ids or None if refused, whether it is disabled, and the time of asking."""
        self._inspections = asyncio.Semaphore(max(1, section.threads // 2))
        """Leaves the rechecks half of the places for lookups, however much administrators ask."""
        self.on_change: list[Callable[[str], object]] = []
        """Called with a reason when a standing has changed, so that sessions are checked again."""
        metrics.watch_password_provider(lambda: len(self._asking))

    # -- logins ----------------------------------------------------------------------------------------------

    def why_kept_local(self, user: str, password: str) -> str | None:
        """Returns why the provider must not see this login, or None."""
        return why_login_is_local(user, password, self._folded_local_names(), self._cluster.has_token)

    async def verify(self, user: str, password: str, host: str) -> Authenticated | Rejected:
        """Checks a login for which `why_kept_local` has no reason."""
        if earlier := self._earlier_answer(self.refused.attempt_of(user, password)):
            return self._conclude(user, earlier)
        digest = hmac.digest(self._secret, f"{user}\0{password}".encode(), "sha256")
        if (name := self._find_cached_name(digest, password)) is not None:
            self._metrics.password_provider_cache_hit()
            return self._admit(name)
        # The cache has just told that this is not the password which it remembers. Unless that counts as a
        # failure, whoever fills the queue or finds an outage could guess at it without any limit.
        is_guess = digest not in self._correct and self._is_fresh(self._accepted_at.get(user, -math.inf))
        step = self._conclude(user, await self._share_call(digest, user, password, host))
        return replace(step, unavailable=False) if is_guess and isinstance(step, Rejected) else step

    def _earlier_answer(self, attempt: Attempt) -> Refused | Unavailable | None:
        if attempt not in self.refused:
            return None
        return _REFUSED_BEFORE if self.refused.was_answered(attempt) else _UNANSWERED_BEFORE

    def clear_refusals(self, name: str) -> int:
        """Forgets the refused passwords of a login, a principal or our own account. Returns how many."""
        account = self.calls.account
        of_account = account.clear() if account and account.name.casefold() == name.casefold() else 0
        return of_account + sum(map(self.refused.clear, {name, name.removeprefix(self.section.prefix)}))

    async def _share_call(self, digest: bytes, user: str, password: str, host: str) -> ProviderAnswer:
        if digest not in self._asking:
            peer = peer_of(host)
            if len(self._asking) >= CALLS_MAX or self._asking_from[peer] >= CALLS_PER_ADDRESS_MAX:
                self._metrics.password_provider_answered("login", "unavailable")
                return Unavailable("too many logins wait for it")
            self._asking_from[peer] += 1
            asking = self._ask_in_turn(digest, user, password, peer)
            self._asking[digest] = self._tasks.spawn(asking, "password provider")
        return await asyncio.shield(self._asking[digest])

    async def _answer_without_asking(self, user: str, password: str) -> Refused | Unavailable | None:
        """Returns None once it is certain that the provider may see this login."""
        try:
            await self._cluster.catch_up(self.section.timeout_secs)
        except RivvenError, TimeoutError:
            self._metrics.password_provider_answered("login", "unavailable")
            return Unavailable(
                "it is not asked: without the controller, this node may not know all local users"
            )
        reason = self.why_kept_local(user, password)
        return None if reason is None else Refused(f"it is not asked: {reason}")

    def _folded_local_names(self) -> frozenset[str]:
        users = self._local.users
        if self._local_names is None or self._local_names[0] != users.version:
            self._local_names = users.version, frozenset(map(fold_name, users.names()))
        return self._local_names[1]

    def _find_cached_name(self, digest: bytes, password: str) -> str | None:
        if digest not in self._correct:
            return None
        name, asked_at = self._correct[digest]
        newest = self._newest_password.get(name)
        if newest is None or newest[1] != self.refused.attempt_of(name, password):
            return None
        standing = self._standings.get(name)
        may_log_in = standing is not None and standing.groups is not None
        return name if may_log_in and self._is_fresh(asked_at) else None

    def _is_fresh(self, asked_at: float) -> bool:
        return self._clock.monotonic() - asked_at < self._cache_secs

    async def _ask_in_turn(self, digest: bytes, user: str, password: str, peer: str) -> ProviderAnswer:
        # An address fills the provider's queue only as far as its threads, so others wait one round at most.
        turns = self._turns.setdefault(peer, asyncio.Semaphore(self.section.threads))
        lock = self._locks.setdefault(self.refused.attempt_of(user, password), asyncio.Lock())
        asked_at = self._clock.monotonic()
        try:
            if own_answer := await self._answer_without_asking(user, password):
                return own_answer
            async with asyncio.timeout(self.section.timeout_secs), lock, turns:
                answer = await self._ask(user, password, peer)
        except TimeoutError:
            self._metrics.password_provider_answered("login", "unavailable")
            return Unavailable(f"no answer within {self.section.timeout_secs:g} s")
        finally:
            del self._asking[digest]
            self._asking_from -= Counter([peer])
        self._correct.pop(digest, None)
        if isinstance(answer, Identity):
            self._note_password(answer.name, password, asked_at)
            if self._cache_secs:
                _remember(self._correct, digest, (answer.name, asked_at))
                _remember(self._accepted_at, user, asked_at)
        return answer

    def _note_password(self, name: str, password: str, asked_at: float) -> None:
        """Stops serving a user's former password from the cache."""
        before = self._newest_password.get(name)
        if before is None or before[0] <= asked_at:
            _remember(self._newest_password, name, (asked_at, self.refused.attempt_of(name, password)))

    async def _ask(self, user: str, password: str, peer: str) -> ProviderAnswer:
        attempt = self.refused.attempt_of(user, password)
        if earlier := self._earlier_answer(attempt):  # Another spelling was asked about meanwhile.
            return earlier

        def note_refusal(refusal: Refused | Unavailable) -> None:
            if not refusal.password_was_tried:
                return
            was_answered = isinstance(refusal, Refused)
            # Silence about the password with which the user has last logged in is only an outage.
            if was_answered or all(attempt != newest for _, newest in self._newest_password.values()):
                self.refused.remember(attempt, peer, was_answered=was_answered)

        asked = self._clock.monotonic(), self._clock.now_ms()
        answer = await self.calls.check_password(user, password, on_refusal=note_refusal)
        self._metrics.password_provider_answered("login", _outcome_of(answer))
        if isinstance(answer, Identity):
            self.refused.forget(attempt)
            self._note(answer.name, self._standing_from(answer, *asked))
        else:
            note_refusal(answer)
        return answer

    def _conclude(self, user: str, answer: ProviderAnswer) -> Authenticated | Rejected:
        if isinstance(answer, Identity):
            return self._admit(answer.name)
        shown, reason = user, answer.reason
        if user not in self._standings:  # It may be a password in the wrong field.
            shown = self._local.shown(user)
            reason = reason.replace(user, HIDDEN) if len(user) >= PASSWORD_LENGTH_MIN else reason
        if isinstance(answer, Refused):
            return Rejected(f"the password provider refuses the user {shown}: {reason}")
        reason = f"the password provider is unavailable for the user {shown}: {reason}"
        return Rejected(reason, code=ErrorCode.REQUEST_TIMED_OUT, text=UNAVAILABLE_TEXT, unavailable=True)

    def _admit(self, name: str) -> Authenticated | Rejected:
        standing = self._standings.get(name)
        if standing is None or standing.groups is None:
            return Rejected("the password provider has refused the user during the login")
        credential = self._credential_of(name, standing)
        groups = self.groups_of(standing)
        if problem := self._names.login_problem(credential.id, groups):
            return Rejected(f"the password provider's answer is refused: {problem}")
        return Authenticated(
            Principal(USER, credential.id),
            groups=groups.granting,
            owner_groups=groups.owner_groups,
            credential=credential,
        )

    def _credential_of(self, name: str, standing: Standing) -> Credential:
        return Credential(
            PROVIDER,
            self.section.principal_name(name),
            issuer=self.section.name,
            subject=name,
            issued_at_ms=standing.asked_at_ms,
            entry_ids=standing.entry_ids,
        )

    # -- standings -------------------------------------------------------------------------------------------

    def standing_of(self, name: str) -> Standing | None:
        """Returns the standing of a user, by the provider's spelling of the name."""
        return self._standings.get(name)

    def groups_of(self, standing: Standing) -> ExternalGroups:
        """Returns the groups that a login with this standing gets now."""
        return self._names.split_groups(standing.groups or (), standing.deny_only_groups)

    def _standing_from(self, answer: Identity | Refused, asked_at: float, asked_at_ms: int) -> Standing:
        if isinstance(answer, Refused):
            return Standing(None, asked_at, asked_at_ms, is_disabled=answer.is_disabled)
        prefixed = self.section.group_names
        ids = tuple(filter(None, (answer.entry_id, *answer.other_entry_ids)))
        return Standing(
            prefixed(answer.groups), asked_at, asked_at_ms, prefixed(answer.deny_only_groups), ids
        )

    def name_of(self, principal: Principal) -> str | None:
        """Returns the provider's spelling of a principal's name, or None if it cannot be the provider's."""
        prefix = self.section.prefix
        if principal.kind != USER or principal.realm or not principal.name.startswith(prefix):
            return None
        return None if self._names.problem(principal.name) else principal.name.removeprefix(prefix) or None

    def is_owner_of(self, token: Token) -> bool:
        """Whether a token is known to belong to a user of the provider."""
        if token.local_owner or self.name_of(token.owner) is None:
            return False
        if token.creator == token.owner:
            return token.origin is not None and token.origin.kind == PROVIDER
        return token.owner_groups is not None

    def groups_left(self, principal: Principal, stored: tuple[str, ...]) -> tuple[str, ...] | str:
        """Returns the groups that a stored login still has, or a text that says why it cannot act."""
        if (name := self.name_of(principal)) is None:
            return "is no longer a valid name for a user of the password provider"
        if (standing := self._standings.get(name)) is None:
            if not self.calls.lookup_problem:
                return "could not be looked up at the password provider"
        elif standing.groups is None:
            return "is disabled or deleted"
        else:
            stored = tuple(group for group in stored if group in standing.groups)
        problem = self._names.login_problem(principal.name, self._names.split_groups(stored))
        return stored if problem is None else f"cannot act: {problem}"

    async def look_up_if_unknown(self, principal: Principal) -> None:
        """Asks about a user of whom this node has heard nothing yet, as after its start."""
        if (
            (name := self.name_of(principal))
            and name not in self._standings
            and not self.calls.lookup_problem
        ):
            await self.look_up(name)

    async def look_up(self, name: str) -> ProviderAnswer:
        """Asks about a user without a password, and notes the standing."""
        asked = self._clock.monotonic(), self._clock.now_ms()
        answer = await self.calls.look_up(name)
        if isinstance(answer, Identity) and answer.name != name:
            answer = Refused("the user has another name now")
        self._metrics.password_provider_answered("lookup", _outcome_of(answer))
        if not isinstance(answer, Unavailable):
            self._note(name, self._standing_from(answer, *asked))
        return answer

    async def find_user(self, typed: str) -> ProviderAnswer:
        """Like `look_up`, for a name in any spelling. An unknown name takes no room among the standings."""
        asked = self._clock.monotonic(), self._clock.now_ms()
        answer = await self._inspect(self.calls.look_up, typed)
        if isinstance(answer, Identity):
            self._note(answer.name, self._standing_from(answer, *asked))
        elif isinstance(answer, Refused) and typed in self._standings:
            self._note(typed, self._standing_from(answer, *asked))
        return answer

    async def find_group(self, typed: str) -> ProviderAnswer:
        """Asks for the spelling of a group, without its prefix."""
        if not self.calls.finds_groups:
            return Unavailable("the provider cannot look groups up")
        return await self._inspect(self.calls.look_up_group, typed)

    def groups_seen(self) -> set[str]:
        """Returns the groups of the users whom this node remembers."""
        standings = self._standings.values()
        return set[str]().union(
            *(each.groups or () for each in standings), *(each.deny_only_groups for each in standings)
        )

    async def _inspect(self, ask: Callable[[str], Awaitable[ProviderAnswer]], name: str) -> ProviderAnswer:
        answer: ProviderAnswer
        try:
            async with asyncio.timeout(self.section.timeout_secs), self._inspections:
                answer = await ask(name)
        except TimeoutError:
            answer = Unavailable(f"no answer within {self.section.timeout_secs:g} s")
        self._metrics.password_provider_answered("lookup", _outcome_of(answer))
        return answer

    def _note(self, name: str, standing: Standing) -> None:
        before = self._standings.get(name)
        if before is not None and before.asked_at > standing.asked_at:
            return
        _remember(self._standings, name, standing, self.users_looked_up)
        credential, groups = self._credential_of(name, standing), self.groups_of(standing).all
        if self.name_of(user := Principal(USER, credential.id)):
            ids = None if standing.groups is None else standing.entry_ids
            for answered in self.on_answer:
                answered(user, ids, standing.is_disabled, standing.asked_at)
        if (
            standing.groups is not None
            and len(groups) <= GROUPS_MAX
            and not self._names.problem(credential.id)
        ):
            for observer in self.on_groups:
                observer(user, credential, groups)
        if before is None:
            return
        is_replaced = standing.is_of_another_entry(before.entry_ids)
        if is_replaced:  # The former user's password would log in as the new one.
            self._newest_password.pop(name, None)
        has_moved = (before.groups, before.deny_only_groups) != (standing.groups, standing.deny_only_groups)
        if is_replaced or has_moved:
            for changed in self.on_change:
                changed("the password provider has changed a user")

    def session_problem(self, subject: Subject, credential: Credential) -> str | None:
        """Returns why a session must end, or None."""
        if credential.kind != PROVIDER:
            return None
        if problem := self.no_longer_valid(credential, subject.groups):
            return problem
        standing = self._standings.get(credential.subject)
        if standing is not None and standing.is_of_another_entry(credential.entry_ids):
            return "another entry of the password provider has the user's name"
        if standing is not None and self.groups_of(standing).owner_groups != subject.owner_groups:
            return "the user's deny-only groups have changed"
        return None

    def maker_problem(self, credential: Credential) -> str | None:
        """Returns why a login cannot be this provider's any more, whether or not its user has left."""
        section = self.section
        if (credential.issuer, credential.id) != (section.name, section.principal_name(credential.subject)):
            return "the password provider or its prefix has changed"
        return self._names.problem(credential.id)

    def no_longer_valid(self, credential: Credential, groups: Sequence[str] | None = None) -> str | None:
        """Returns why a session with these groups, or a token made in one, is no longer valid, or None."""
        if credential.kind != PROVIDER:
            return None
        if problem := self.maker_problem(credential):
            return problem
        standing = self._standings.get(credential.subject)
        if standing is None:
            return self._names.problem(credential.id, tuple(groups or ()))
        if standing.groups is None:
            return "the password provider refuses the user"
        present = self.groups_of(standing)
        if change := group_change(groups, present.granting):
            return f"the user {change}"
        return self._names.login_problem(credential.id, present)


def _remember[Key, Value](kept: OrderedDict[Key, Value], key: Key, value: Value, extra_room: int = 0) -> None:
    kept[key] = value
    kept.move_to_end(key)
    while len(kept) > REMEMBERED + extra_room:
        kept.popitem(last=False)


def why_login_is_local(
    user: str, password: str, folded_names: frozenset[str], has_token: Callable[[str], bool]
) -> str | None:
    """Returns why a provider must not see this login, or None.

    A slip such as `Admin` for `admin` must not send a local password away either.
    """
    folded, text = fold_name(user), password.strip()
    if folded in folded_names:
        return "the name is that of a local user"
    if split_login(folded)[1]:
        return "the name has the form of a tenant's user"
    is_token = any(each.startswith(OWN_PREFIX) for each in (text, folded))
    is_jwt = text.startswith("eyJ") and text.count(".") == 2
    if is_token or is_jwt or has_token(folded):
        return "the name or the password is a token, and tokens are never sent to a password provider"
    return None


def _outcome_of(answer: ProviderAnswer) -> str:
    if isinstance(answer, Identity):
        return "accepted"
    return "refused" if isinstance(answer, Refused) else "unavailable"
