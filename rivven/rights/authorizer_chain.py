"""Combines the verdicts of all authorisation engines (ACLs, roles, policies) into one decision.

`subject.key[0]` is the caller's principal as text. A decision takes these steps:

1. The *wall*, which isolates tenants, may refuse. It applies to super users too.
2. A super user is allowed without asking the engines, as in Kafka.
3. For others, any DENY of an engine refuses, otherwise any ALLOW grants, and no opinion at all refuses. The
   order of the engines does not matter. An engine that fails or returns the wrong number of answers denies.
4. An allowed action must fit the scope of the subject's token, also for super users.

`cluster_right_shortcuts` builds on these decisions where a right on the cluster stands in for another.

ERASE is the exception to step 2: super users are asked like others. Only engines with a true attribute
`grants_erase` can allow it, because they do so only by a grant that names it.

`Subject.owner_groups` count only for denials: each engine is also asked about the subject with those groups,
and its strictest verdict counts. The same goes for a user's suspended roles, so that their denials stay.

The cache
---------
The *stamp* is a value that changes with the rules, roles, users and policies. An engine is *lasting* if its
answer to the same question holds until the stamp changes. It declares that by a true attribute:

- `steady`: the answer depends on `Subject.key` (principal, address and groups).
- `settled`: the answer depends on `Subject.session_key`, which adds how the subject connected.

The chain caches the combined answer of its lasting engines, and asks the other engines every time. It
compares the stamp before each lookup, and empties the cache on any change, so a revoked permission is never
served from it. The wall, super users and scopes are not cached. Nothing here awaits, so the rules cannot
change during a decision.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from rivven.rights.authorizer import (
    NAME_CHARACTERS_KEPT,
    Action,
    Authorizer,
    Decision,
    Subject,
    Verdict,
)
from rivven.types import WILDCARD, Operation, ResourceType

SUPER_USERS = "super-users"
"""The name under which super users appear as an engine in decisions."""

SCOPE = "scope"
"""The name under which a token's scope appears as an engine in decisions."""

WALL = "wall"
"""The engine name under which `TenantIsolation` appears in decisions."""

KNOWN_MAX = 65_536
"""The most cached decisions and subjects. Clients choose the names, so the cache needs a bound."""

KNOWN_OF_ONE_MAX = 8_192
"""The most cached decisions of one subject. A caller that invents names evicts only its own decisions."""

_ALLOW, _DENY, _ERASE = Verdict.ALLOW, Verdict.DENY, Operation.ERASE
"""Aliases that avoid an Enum member lookup, which runs Python code, on every decision."""

SUPER_USER = Decision.allow("super user", engine=SUPER_USERS, rule="authorization.super_users")
STORED_SUPER_USER = Decision.allow("super user", engine=SUPER_USERS, rule="settings of the user")
_NO_ENGINE = Decision.deny("no authorizer is configured")
_NOT_NAMED = Decision.no_opinion("only a role or a policy that names the action erase allows it")
_NO_CEILING = Decision.deny("the scope of the token cannot be evaluated", engine=SCOPE)


class Ceiling(Protocol):
    """Checks actions against a token's scope, which limits what the engines may allow. A scope's entries have
    the form that `rbac.parse_scope` reads.
    """

    def permits(self, scope: tuple[str, ...], action: Action) -> Decision: ...

    def permits_any(
        self, scope: tuple[str, ...], operation: Operation, resource_type: ResourceType
    ) -> Decision: ...


class Barrier(Protocol):
    """A check that runs before super users and engines. `TenantIsolation` implements it."""

    def refusal(self, subject: Subject) -> Decision | None:
        """Returns a denial if the subject has no access at all to the tenant or namespace that this chain
        authorizes, or else None.
        """
        ...

    def check_isolation(self, subject: Subject, action: Action) -> Action | Decision:
        """Check one action against tenant isolation. Returns the action to pass on to the authorization
        engines, or a denial.
        """
        ...


class DecisionObserver(Protocol):
    """Receives each decision that answers a request (see `request_access`). It runs on the loop and must be
    O(1).
    """

    def decided(self, subject: Subject, action: Action, decision: Decision) -> None: ...


class Unobserved:
    """A `DecisionObserver` that ignores all decisions."""

    def decided(self, subject: Subject, action: Action, decision: Decision) -> None:
        return


@dataclass(frozen=True, slots=True)
class Explanation:
    """A decision with the verdict of every engine, and of super users and token scope where they apply."""

    subject: Subject
    action: Action
    decision: Decision
    verdicts: tuple[tuple[str, Decision], ...]


EngineFailed = Callable[[str, Exception], None]
"""Called with the name of an engine that raised and what it raised."""


class AuthorizerChain:
    """Asks several authorizers and combines their verdicts. `engines` has them by their configured names.

    `stamp` returns a value that differs after any change of rules, roles, users or policies, and every hour
    if policies use the time. `version` rises when it does.

    `super_users` are principals as text. If it is a dictionary with a decision for each, it is not copied, so
    the caller may change it later.

    `suspended_roles_of` takes a user and its groups. It has no default, because that would lift denials.
    """

    def __init__(
        self,
        engines: Mapping[str, Authorizer],
        super_users: Iterable[str] | dict[str, Decision] = (),
        ceiling: Ceiling | None = None,
        observer: DecisionObserver | None = None,
        *,
        suspended_roles_of: Callable[[str, tuple[str, ...]], Sequence[str]],
        stamp: Callable[[], Hashable] | None = None,
        engine_failed: EngineFailed = lambda _name, _error: None,
    ) -> None:
        self.engines = dict(engines)
        self.super_users: Mapping[str, Decision] = (
            super_users if isinstance(super_users, dict) else dict.fromkeys(super_users, SUPER_USER)
        )
        self.observer: DecisionObserver = observer or Unobserved()
        settled = {name for name, engine in self.engines.items() if getattr(engine, "settled", False)}
        lasting = settled | {
            name for name, engine in self.engines.items() if getattr(engine, "steady", False)
        }
        self._pairs = tuple(sorted(self.engines.items(), key=lambda pair: pair[0] not in lasting))
        """All engines with their names, starting with those whose decisions may be cached."""
        # Without a stamp nothing would tell that an answer is stale, so no engine is cached.
        remembered = len(lasting) if stamp is not None else 0
        self._lasting = self._pairs[:remembered]
        self._others = self._pairs[remembered:]
        self._by_session = bool(settled)
        """Whether the cache is keyed by `Subject.session_key` instead of `Subject.key`."""
        self._ceiling = ceiling
        self.wall: Barrier | None = None
        """The tenant isolation check. It may be set while requests run, and applies to those too."""
        self._suspended_roles_of = suspended_roles_of
        self.remembering: Callable[[AuthorizerChain], None] | None = None
        """A hook that is called before each new cache entry, so that several chains can share one size limit.
        """
        self._stamp: Callable[[], Hashable] = stamp or tuple
        self._stamped: Hashable = self._stamp()
        self._version = 1
        self._known: dict[tuple[object, ...], dict[tuple[str, int], Decision]] = {}
        """The cached decisions: by subject, and then by resource name and packed resource type and operation.
        """
        self._known_count = 0
        """The number of cached subjects and decisions, which `KNOWN_MAX` bounds."""
        self._engine_failed = engine_failed

    @property
    def version(self) -> int:
        """A number that increases whenever an earlier authorisation decision may have become stale."""
        self._refresh()
        return self._version

    def _refresh(self) -> None:
        stamp = self._stamp()
        if stamp != self._stamped:
            self._stamped = stamp
            self._version += 1
            self._forget()

    def forget_all(self) -> None:
        """Empty the cache, and those of the engines that keep their answers in a `RuleIndex`."""
        self._forget()
        for engine in self.engines.values():
            if (book := getattr(engine, "book", None)) is not None:
                book.forget()

    def _forget(self) -> None:
        self._known = {}
        self._known_count = 0

    # -- deciding --------------------------------------------------------------------------------------------

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        """Decides whether the subject may perform each action, by all engines. Returns the decisions in
        order.
        """
        # Only `decide` knows the wall, ERASE and the cache. Otherwise each engine gets all actions in one
        # call.
        if len(actions) == 1 or self.wall is not None or any(each[0] is _ERASE for each in actions):
            return [self.decide(subject, action) for action in actions]
        super_user_grant = self.super_users.get(subject.key[0])
        if super_user_grant is not None:
            decisions = [super_user_grant] * len(actions)
        else:
            answers = [self._ask_engine(name, engine, subject, actions) for name, engine in self._pairs]
            decisions = [combine([answer[i] for answer in answers]) for i in range(len(actions))]
        if subject.scope is None:
            return decisions
        return [self.within_scope(subject, *pair) for pair in zip(actions, decisions, strict=True)]

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        """Whether the operation is allowed on some resource of the type (KIP-679).

        Engines are asked separately, so an ALLOW of one and a DENY of another about the same single name
        count as allowed here; the name itself is still denied when it is used.
        """
        if self.wall is not None and (refusal := self.wall.refusal(subject)):
            return refusal
        super_user_grant = self.super_user_grant(subject, operation)
        if super_user_grant is not None:
            decision = super_user_grant
        else:
            decision = combine(
                [
                    _without_implicit_erase(
                        engine, operation, self._ask_any(name, engine, subject, operation, resource_type)
                    )
                    for name, engine in self._pairs
                ]
            )
        if subject.scope is None or not decision.allowed:
            return decision
        if self._ceiling is None:
            return _NO_CEILING
        permitted = self._ceiling.permits_any(subject.scope, operation, resource_type)
        return decision if permitted.allowed else permitted

    def decide(self, subject: Subject, action: Action) -> Decision:
        """Decides whether the subject may perform one action: by tenant isolation, super users, the engines
        and the token's scope, in that order. Being a super user does not grant ERASE.
        """
        if self.wall is not None:
            passed = self.wall.check_isolation(subject, action)
            if isinstance(passed, Decision):
                return passed
            action = passed
        if action[0] is _ERASE:
            decision = combine([verdict for _, verdict in self._verdicts(subject, action)])
        elif (super_user_grant := self.super_users.get(subject.key[0])) is not None:
            decision = super_user_grant
        else:
            cached = self._cached_decision(subject, action) if self._lasting else None
            # A cached denial is final. Any other cached answer can still be changed by an uncached engine.
            if cached is not None and (not self._others or cached.verdict is _DENY):
                decision = cached
            elif cached is not None and cached.verdict is _ALLOW:
                decision = self._confirm_with_uncached(subject, action, cached)
            else:
                decision = self._ask_and_combine(self._others, subject, action, cached)
        return decision if subject.scope is None else self.within_scope(subject, action, decision)

    def super_user_grant(self, subject: Subject, operation: Operation) -> Decision | None:
        """Returns the grant that a super user gets without any engine being asked. None for other subjects,
        and for the operation ERASE.
        """
        return None if operation is _ERASE else self.super_users.get(subject.key[0])

    def _cached_decision(self, subject: Subject, action: Action) -> Decision:
        """Returns the combined decision of the engines whose decisions may be cached, from the cache if it is
        there.
        """
        if self._stamp() != self._stamped:
            self._refresh()
        who = subject.session_key if self._by_session else subject.key
        known = self._known.get(who)
        if known is None:
            known = self._new_subject_cache(who)
        operation, resource_type, name = action
        # Pack both into one number. Hashing Enum members runs Python code and would take half the time.
        key = (name, resource_type << 8 | operation)
        decision = known.get(key)
        if decision is None:
            decision = self._ask_and_combine(self._lasting, subject, action)
            # A denial that names no rule may come from an engine's failure, and must not be cached.
            if (decision.verdict is not _DENY or decision.rule) and len(name) <= NAME_CHARACTERS_KEPT:
                if len(known) >= KNOWN_OF_ONE_MAX:
                    self._known_count -= len(known)
                    known.clear()
                self._count_cache_entry()
                known[key] = decision
        return decision

    def _new_subject_cache(self, who: tuple[object, ...]) -> dict[tuple[str, int], Decision]:
        """Create the decision cache of a new subject. The subject itself counts towards the cache's size
        limit, because clients choose their client ids.
        """
        self._count_cache_entry()
        made = self._known[who] = {}
        return made

    def _count_cache_entry(self) -> None:
        """Count a new cache entry. A full cache is emptied first."""
        if self.remembering is not None:
            self.remembering(self)
        if self._known_count >= KNOWN_MAX:
            self._forget()
        self._known_count += 1

    def _confirm_with_uncached(self, subject: Subject, action: Action, granted: Decision) -> Decision:
        """Return the existing grant unless an uncached engine denies it.

        With a third-party engine nearly every request takes this path, and `_ask_and_combine` takes 1 µs
        more.
        """
        if subject.owner_groups or self._suspended_roles_of(subject.principal.name, subject.groups):
            return self._ask_and_combine(self._others, subject, action, granted)
        actions = (action,)
        for name, engine in self._others:
            try:
                answer = engine.authorize(subject, actions)
                if len(answer) != 1:
                    return _no_answer_denial(name)
                if answer[0].verdict is _DENY:
                    return _with_engine(name, answer[0])
            except Exception as error:  # noqa: BLE001 - an engine, ours or theirs, must fail closed
                self._engine_failed(name, error)
                return _engine_failure_denial(name, error)
        return granted

    def _ask_and_combine(
        self,
        pairs: Iterable[tuple[str, Authorizer]],
        subject: Subject,
        action: Action,
        known: Decision | None = None,
    ) -> Decision:
        """Ask the engines in `pairs`, and merge their decisions with the earlier decision `known`. The result
        equals that of `combine`, but a single grant takes less work.
        """
        actions = (action,)
        granted = known if known is not None and known.allowed else None
        without_opinion = [known] if known is not None and granted is None else []
        for name, engine in pairs:
            decision = self._ask_engine(name, engine, subject, actions)[0]
            verdict = decision.verdict
            if verdict is _DENY:
                return decision
            if verdict is _ALLOW:
                granted = granted or decision
            elif granted is None:
                without_opinion.append(decision)
        return granted or combine(without_opinion)

    def explain(self, subject: Subject, action: Action) -> Explanation:
        """Returns the decision and every engine's verdict, even if a super user or a denial makes asking the
        engines unnecessary.
        """
        verdicts: list[tuple[str, Decision]] = []
        if self.wall is not None and isinstance(
            passed := self.wall.check_isolation(subject, action), Decision
        ):
            verdicts.append((WALL, passed))
        if (super_user_grant := self.super_user_grant(subject, action.operation)) is not None:
            verdicts.append((SUPER_USERS, super_user_grant))
        verdicts += self._verdicts(subject, action)
        if subject.scope is not None:
            verdicts.append((SCOPE, self._permits(subject.scope, action)))
        return Explanation(subject, action, self.decide(subject, action), tuple(verdicts))

    # -- asking ----------------------------------------------------------------------------------------------

    def _verdicts(self, subject: Subject, action: Action) -> list[tuple[str, Decision]]:
        return [
            (
                name,
                _without_implicit_erase(
                    engine, action.operation, self._ask_engine(name, engine, subject, (action,))[0]
                ),
            )
            for name, engine in self._pairs
        ]

    def _ask_engine(
        self, name: str, engine: Authorizer, subject: Subject, actions: Sequence[Action]
    ) -> list[Decision]:
        """Ask one engine about `actions`. If it raises or miscounts its answers, every action is denied."""
        try:
            answer = [_with_engine(name, decision) for decision in engine.authorize(subject, actions)]
        except Exception as error:  # noqa: BLE001 - an engine, ours or theirs, must fail closed
            self._engine_failed(name, error)
            return [_engine_failure_denial(name, error)] * len(actions)
        if len(answer) != len(actions):
            return [_no_answer_denial(name)] * len(actions)
        for limiting in self._limiting_subjects(subject):
            answer = list(map(_stricter, answer, self._ask_engine(name, engine, limiting, actions)))
        return answer

    def _limiting_subjects(self, subject: Subject) -> list[Subject]:
        """The other subjects who must be allowed an action too."""
        if subject.with_suspended_roles:
            return []
        others = [subject.as_owner(groups) for groups in subject.owner_groups]
        if self._suspended_roles_of(subject.principal.name, subject.groups):
            others.append(replace(subject, with_suspended_roles=True))
        return others

    def _ask_any(
        self,
        name: str,
        engine: Authorizer,
        subject: Subject,
        operation: Operation,
        resource_type: ResourceType,
    ) -> Decision:
        try:
            answer = engine.authorize_any(subject, operation, resource_type)
        except Exception as error:  # noqa: BLE001 - an engine, ours or theirs, must fail closed
            self._engine_failed(name, error)
            return _engine_failure_denial(name, error)
        # A third-party engine may return anything, whatever its signature says.
        known: object = answer
        if not isinstance(known, Decision):
            return _no_answer_denial(name)
        for limiting in self._limiting_subjects(subject):
            answer = _stricter(answer, self._ask_any(name, engine, limiting, operation, resource_type))
        return _with_engine(name, answer)

    def within_scope(self, subject: Subject, action: Action, decision: Decision) -> Decision:
        """Turns a grant into a denial if the scope of the subject's token does not include the action."""
        if subject.scope is None or not decision.allowed:
            return decision
        permitted = self._permits(subject.scope, action)
        return decision if permitted.allowed else permitted

    def _permits(self, scope: tuple[str, ...], action: Action) -> Decision:
        return _NO_CEILING if self._ceiling is None else self._ceiling.permits(scope, action)


def combine(decisions: Sequence[Decision]) -> Decision:
    """Combine the decisions of several engines. Any DENY wins, and otherwise the first ALLOW. If no engine
    has an opinion, the result is a refusal with the reasons of all.
    """
    if not decisions:
        return _NO_ENGINE
    granted = None
    for decision in decisions:
        if decision.verdict is _DENY:
            return decision
        if granted is None and decision.verdict is _ALLOW:
            granted = decision
    if granted is not None:
        return granted
    if len(decisions) == 1:
        return decisions[0]
    reasons = "; ".join(dict.fromkeys(decision.reason for decision in decisions))
    return replace(decisions[0], reason=reasons, engine="", rule="")


def _with_engine(name: str, decision: Decision) -> Decision:
    """Names the engine in its grant or denial. A plug-in does not know its configured name."""
    if decision.engine or decision.verdict is Verdict.NO_OPINION:
        return decision
    return Decision(decision.allowed, decision.reason, decision.verdict, name, decision.rule)


def _stricter(own: Decision, limit: Decision) -> Decision:
    """Returns the decision that allows less: DENY before NO_OPINION before ALLOW."""
    return own if own.verdict is _DENY or limit.allowed else limit


def _without_implicit_erase(engine: Authorizer, operation: Operation, decision: Decision) -> Decision:
    """Return an engine's decision, but discard a grant of ERASE unless the engine declares `grants_erase`. An
    engine that was written before that operation existed may allow whatever it is asked.
    """
    if operation is _ERASE and decision.allowed and getattr(engine, "grants_erase", False) is not True:
        return _NOT_NAMED
    return decision


def wildcard_action(resource_type: ResourceType, operation: Operation) -> Action:
    """Returns the wildcard action under which a check for any resource of a type is reported."""
    return Action(operation, resource_type, WILDCARD)


def _no_answer_denial(name: str) -> Decision:
    return Decision.deny(f"{name} gave no answer", engine=name)


def _engine_failure_denial(name: str, error: Exception) -> Decision:
    # Report only the type, because an exception's text may repeat its input.
    return Decision.deny(f"{name} failed: {type(error).__name__}", engine=name)
