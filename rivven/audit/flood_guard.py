"""Keeps a flood of events from pushing older evidence out of a trail whose size has a bound.

A *flood* is a great number of events from few users, and the *bound* is the audit trail's size limit. Pure. A
chain can only lose its oldest lines, so a flood cannot be taken out afterwards. Instead it is not let in:
whoever causes more than a fair part of the trail is counted coarsely.

Terms:

- An *account* is one user's events of one kind, such as its denials, its logins, or its reads and writes. So
  a flood of one kind does not blur the others. Its first read or write of each topic is a kind of its own.
  For those who have not logged in, the address is the user.
- A *group* is the accounts of one tenant or of the root. Unauthenticated clients, anonymous users, the
  operator, changes and failed changes each form a group of their own, so that many of one sort cannot crowd
  out the rest.
- An account *holds* the estimated bytes of its lines. Every hour some are *repaid*, in equal parts for each
  group and then for each account: half of the bound in all, during the time that the trail should keep.
- The *room* is what the trail lacks of three quarters of its bound.

An account's limit is half of what its group has left of half the room. Each line shrinks the room, so however
many accounts flood, they approach three quarters of the bound and remove nothing. Beyond that, an account has
a small floor, and what is repaid. A restart must not renew the floors, so the caller stores the `charges`.
For an account of first accesses, only the group's other first accesses count as taken.

| with the event, an account holds | its events are |
|---|---|
| less than half its limit | written as they are |
| less than its limit | written once an hour for each resource; repeats are counted, without client ids |
| more | counted by the hour and the action, without names; a line says at once that this has begun |

Changes are not counted here (`repeated_changes` counts routine ones). A user must wait instead, once its
changes hold more than the room that is left, and more than its group's changes lack of a quarter of the
bound.

Anybody can ask for a change that fails, and its intent is written before that is known. So both lines of a
failed change move to another account, with a limit like that of denials. Beyond it the user must wait too.
The changes of a user who waits are not tried, so they need no intent, and are counted as denials.

Taking access away never waits. Such *spared* changes of a user who must wait have fresh accounts, one for
each type and result, and the table above holds for them. So failed ones cannot blur those that succeed.
Some can also give access, such as a new password. Their successes are never counted, or a flood would hide a
grant. They have one more account for each type, and a user who uses that up too must wait with them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple

from rivven.audit.decision_counts import (
    COUNTED_SINCE,
    COUNTED_TOGETHER,
    COUNTED_UNTIL,
    HOUR_MS,
    LINE_BYTES,
    MINUTE_MS,
    text_bytes,
)
from rivven.audit.events import (
    AUDIT,
    AUTHORIZATION,
    CHANGES,
    DENIED,
    FAILURE,
    INTENT,
    LIFECYCLE,
    LIST_ITEMS_MAX,
    USAGE,
    AuditEvent,
    Fact,
    principal_text,
    timestamp,
)
from rivven.types import ANONYMOUS, WILDCARD

TOGETHER: Final = "counted together: more events than this trail has room for"
"""The `reason` of an audit line that counts events without their resource names."""

COMPRESSED_LINE_BYTES: Final = 64
"""The estimated size of an audit line in a compressed file, without the names that clients choose. Half of it
is the hash.
"""

ACCOUNTS_MAX: Final = 2_000
"""The most accounts (one user's bytes in the audit trail, for one kind of event) that are tracked separately
in a group, such as a tenant.
"""

SHARED_ACCOUNTS: Final = 256
"""The number of accounts, per kind of event, that the users beyond `ACCOUNTS_MAX` share. With several, one
user's flood costs only a few others the detail of their audit events.
"""

COUNTS_MAX: Final = 1_000
"""The most counters of similar audit events that a group of users, such as a tenant, gets in an hour. It
applies separately to counters with and without resource names.
"""

SMALL_PART: Final = 4_096
"""A user's bytes in the audit trail are saved across a restart only if they reach the trail's size limit
divided by this. Smaller amounts are saved only in their group's sum.
"""

LOW_SHARE: Final = 0.5
"""From this part of a share on, it is reported as running low. The alert `RivvenAuditShareLow` has it too."""

Account = tuple[str | int | bool, ...]
"""The key under which bytes of the audit trail are charged: the user, or the number of an account that users
share, followed by the kind of event.
"""

_NOBODY: Final[Account] = ()
"""The account for bytes of the audit trail that are charged to a group of users, but to none of its
members.
"""

_ANONYMOUS: Final = principal_text(ANONYMOUS)
_OWN_TYPES: Final = frozenset({AUDIT, LIFECYCLE, USAGE})
_GRANTS: Final = "grants"
"""Stands for the result in an account of spared changes that may have given access."""

_FIRST_ACCESS: Final = "first access"
"""Stands for the result in the account of a user's first reads and writes of topics."""

_DATA_ACTIONS: Final = frozenset({"produce", "consume"})
_VARYING: Final = frozenset(
    {"count", "first_use", "client_id", "client_software", "connected_at_ms", COUNTED_SINCE, COUNTED_UNTIL}
)
"""The details that may differ among the audit events that one summary line counts."""


class TrailBudget(NamedTuple):
    """The size limit, present size and retention time of one node's part of an audit trail."""

    bound_bytes: int
    used_bytes: int
    keep_ms: int
    compressed: bool = False
    removes: bool = True
    """Whether old audit lines are removed when the trail reaches `bound_bytes`. If not, that limit only
    serves to divide the disk fairly among users.
    """
    writers: int = 1
    """The number of nodes that write into the audit trail. The budget's sizes are those of one node."""

    @property
    def hourly_bytes(self) -> int:
        """The bytes by which the users' charges for audit lines are reduced each hour, all together: half of
        the size limit, spread over the retention time.
        """
        return max(1, self.bound_bytes // 2 * HOUR_MS // self.keep_ms)


class _Sort(Enum):
    USERS = "users"
    ANONYMOUS = "anonymous users"
    UNAUTHENTICATED = "those who have not logged in"
    OPERATOR = "the operator, acting on a tenant"
    CHANGES = "changes"
    FAILED_CHANGES = "failed changes"
    REPORTS = "counts that reports have fetched before their time"


class AccountCharge(NamedTuple):
    """The bytes of an audit trail that are charged to one account, as they are saved across restarts. The
    values of `_Sort` are therefore part of a file format.
    """

    tenant: str
    sort: _Sort
    account: Account
    held_bytes: int


class FairShareUsage(NamedTuple):
    """The part of its fair share of a trail that a user's changes take. From 1 on, further ones are
    refused.
    """

    tenant: str
    user: str
    used: float


@dataclass(slots=True)
class _CoarseCount:
    """Counts similar audit events that are written as one summary line. `event` is that line without its
    count and times.
    """

    event: AuditEvent
    number: int = 0
    since: str = ""
    until: str = ""
    connected_at_ms: int | None = None

    def add(self, event: AuditEvent, now_ms: int) -> None:
        details = event.details
        number = details.get("count")
        of_a_minute = number is not None and not event.request_id and not details.get("first_use")
        since = str(details.get(COUNTED_SINCE) or timestamp(now_ms - MINUTE_MS if of_a_minute else now_ms))
        self.number += number if isinstance(number, int) else 1
        self.since = min(self.since or since, since)
        self.until = max(self.until, str(details.get(COUNTED_UNTIL) or timestamp(now_ms)))
        # A report takes an open session for a possible use, so the oldest one matters.
        if isinstance(connected := details.get("connected_at_ms"), int):
            self.connected_at_ms = min(connected, self.connected_at_ms or connected)

    def take(self) -> AuditEvent:
        """Returns the summary event for all events that were added since the last call, and resets the
        count.
        """
        counted: dict[str, Fact] = {
            "count": self.number,
            COUNTED_SINCE: self.since,
            COUNTED_UNTIL: self.until,
        }
        if self.connected_at_ms is not None:
            counted["connected_at_ms"] = self.connected_at_ms
        self.number, self.since, self.until, self.connected_at_ms = 0, "", "", None
        return replace(self.event, details={**self.event.details, **counted}, coarse=True)


@dataclass(slots=True)
class _Group:
    held: dict[Account, int] = field(default_factory=dict)
    """The estimated bytes of audit lines that are charged to each account of the group."""
    total: int = 0
    of_first_accesses: int = 0
    """The part of `total` that the accounts of first accesses hold."""
    named: dict[Hashable, _CoarseCount] = field(default_factory=dict)
    unnamed: dict[Hashable, _CoarseCount] = field(default_factory=dict)
    announced: frozenset[Hashable] = frozenset()
    """The keys of the last hour's summaries without resource names. A line has already announced each of
    them, so none is written again.
    """

    def add(self, account: Account, size: int) -> None:
        self.held[account] = self.held.get(account, 0) + size
        self.total += size
        if account[2:3] == (_FIRST_ACCESS,):
            self.of_first_accesses += size


class FloodGuard:
    """Decides whether each event of an audit trail is written in full or only counted, so that no user can
    flood the trail. Without a budget, all are written in full.
    """

    def __init__(self, now_ms: Callable[[], int], counted: Callable[[], None] = lambda: None) -> None:
        self._now_ms = now_ms
        self._counted = counted
        """Called for each event that is counted instead of written."""
        self._budget: TrailBudget | None = None
        self._charged = 0
        """The bytes of audit lines that were charged to users since the audit trail's size was last measured.
        """
        self._groups: dict[tuple[str, _Sort], _Group] = {}
        self._intended: dict[tuple[str, str], int] = {}
        """The bytes of the audit lines that announced a change whose result is not recorded yet, by request
        and resource.
        """
        self._repaid_hour = now_ms() // HOUR_MS

    def charges(self) -> list[AccountCharge]:
        """Returns the bytes of the audit trail that are charged to each account, to be saved across a
        restart. Negligible amounts are left out.
        """
        least = 1 if self._budget is None else max(1, self._budget.bound_bytes // SMALL_PART)
        found = []
        for (tenant, sort), group in self._groups.items():
            if group.total < least:
                continue
            rest = group.total
            for account, held in group.held.items():
                # A shared account has other users in the next run.
                if held >= least and account and isinstance(account[0], str):
                    found.append(AccountCharge(tenant, sort, account, held))
                    rest -= held
            if rest >= least:
                found.append(AccountCharge(tenant, sort, _NOBODY, rest))
        return found

    def restore(self, charges: Iterable[AccountCharge]) -> None:
        """Restore the bytes charged to each account, which `charges` returned before a restart."""
        for charge in charges:
            self._get_or_create_group(charge.tenant, charge.sort).add(charge.account, charge.held_bytes)
            self._charged += charge.held_bytes  # Until the trail is measured, nothing else shows its size.

    def measured(self, budget: TrailBudget) -> None:
        """Update the audit trail's size limit and measured size."""
        self._budget = budget
        self._charged = 0

    def admit(self, event: AuditEvent) -> AuditEvent | None:
        """Decides how an audit event is recorded.

        Returns the event to write now, which may be a less detailed one, or None if the event was only
        counted.
        """
        if self._budget is None or event.coarse or event.event_type in _OWN_TYPES:
            return event
        if not (event.principal or event.client_ip):
            return event  # The broker itself has caused it.
        group, account = self._account_of(event)
        held = group.held.get(account, 0) + self._size_of(event)
        limit = self._account_limit_bytes(group, first_access=event.first_access)
        if held < limit // 2 or (event.event_type in CHANGES and not event.spared):
            if event.for_report:
                self._charge_reports(event)
            else:
                self._charge(group, account, event)
            return event
        key = _counting_key(event)
        if (count := group.named.get(key)) is not None:
            if not count.number:
                self._charge(group, account, count.event)
            count.add(event, self._now_ms())
            self._counted()
            return None
        if held < limit:
            if len(group.named) < COUNTS_MAX:
                group.named[key] = _CoarseCount(_with_resource_only(event))
            self._charge(group, account, event)
            return event
        return self._count_unnamed(group, account, event)

    def admit_count(self, event: AuditEvent) -> AuditEvent | None:
        """Like `admit`, for a count of repeats. A count of changes is always written."""
        admitted = self.admit(event)
        if admitted is None and event.event_type in CHANGES:
            return event
        return admitted

    def admit_change(self, event: AuditEvent) -> AuditEvent | None:
        """Like `admit`, for the intent or the result of a change."""
        if event.spared and not event.may_grant:
            return self.admit(event)
        self.charge_change(event)
        return event

    def charge_change(self, event: AuditEvent) -> None:
        """Charge the audit event of an administrative change to its user. Such an event is always written in
        full, however much the user has been charged.
        """
        if self._budget is None or not event.principal:
            return
        group, account = self._account_of(event)
        change = event.request_id, event.resource
        intended = self._intended.pop(change, 0)
        if event.result == INTENT:
            self._intended[change] = intended + self._size_of(event)
        elif event.result == FAILURE and _account_category(event) is _Sort.CHANGES:
            moved = min(intended, group.held.get(account, 0))
            group.add(account, -moved)
            if not group.held[account]:
                del group.held[account]
            group, account = self._account_of(event, _Sort.FAILED_CHANGES)
            group.add(account, moved)
        self._charge(group, account, event)

    def must_wait(self, change: AuditEvent) -> bool:
        """Whether a user's administrative changes must be refused for now, because their audit lines would
        crowd out those of other users.
        """
        return self.fair_share_used(change) >= 1

    def fair_share_used(self, change: AuditEvent) -> float:
        """The part of its fair share that the user of this change has used, by changes or by failed ones."""
        if self._budget is None or not self._budget.removes or not change.principal:
            return 0.0
        if change.may_grant:
            group, account = self._account_of(change)
            floor = self._budget.bound_bytes // 32 // (1 + sum(_GRANTS in each[2:] for each in group.held))
            return group.held.get(account, 0) / max(1, floor, self._account_limit_bytes(group))
        sorts = [_account_category(change)]
        if sorts == [_Sort.CHANGES] and (change.tenant, _Sort.FAILED_CHANGES) in self._groups:
            sorts.append(_Sort.FAILED_CHANGES)
        used = 0.0
        for sort in sorts:
            group, account = self._account_of(change, sort)
            used = max(used, group.held.get(account, 0) / self._change_limit(group, sort))
        return used

    def used_fair_shares(self) -> Iterator[FairShareUsage]:
        """Yields the state of each account that can make its user wait. A shared one has the user `*`."""
        if self._budget is None or not self._budget.removes:
            return
        for (tenant, sort), group in self._groups.items():
            if sort in (_Sort.CHANGES, _Sort.FAILED_CHANGES):
                limit = self._change_limit(group, sort)
                for account, held in group.held.items():
                    if account != _NOBODY:
                        user = account[0] if isinstance(account[0], str) else WILDCARD
                        yield FairShareUsage(tenant, user, held / limit)

    def _change_limit(self, group: _Group, sort: _Sort) -> int:
        budget = self._budget
        assert budget is not None
        # The floor shrinks with the number of users, so that all floors together take a sixteenth at most.
        floor = max(1, budget.bound_bytes // 128 // (len(group.held) + 1))
        if sort is _Sort.FAILED_CHANGES:
            # Even in a full trail, and beside others' floods, a few mistakes must not stop an administrator.
            return max(floor, self._account_limit_bytes(group), budget.bound_bytes // 32 - group.total)
        # An administrator's changes may all come through one node, so the room of all writers counts.
        return max(floor, self._free_bytes() * budget.writers, budget.bound_bytes // 4 - group.total)

    @property
    def reports_may_fetch(self) -> bool:
        """Whether an access report may have unfinished counts written to the audit trail now. This is
        limited, so that reports cannot flood the trail.
        """
        if self._budget is None:
            return True
        group = self._get_or_create_group("", _Sort.REPORTS)
        return group.total < self._account_limit_bytes(group)

    def early_counts(self) -> Iterator[AuditEvent]:
        """Returns summary events for what has been counted so far in this hour, for an access report."""
        for group in list(self._groups.values()):
            for count in [*group.named.values(), *group.unnamed.values()]:
                if count.number:
                    self._charge_reports(count.event)
                    yield count.take()

    def end_hour(self) -> Iterator[AuditEvent]:
        """Reduce the bytes charged to each account by the hourly amount, and yield the hour's summary events.
        This is a generator, so nothing happens until it is iterated.
        """
        ended: list[_CoarseCount] = []
        for group in self._groups.values():
            ended += [*group.named.values(), *group.unnamed.values()]
            group.announced = frozenset(group.unnamed)
            group.named, group.unnamed = {}, {}
        self._intended = {}  # Some intents never get a result of the same name.
        self._reduce_charges()
        for count in ended:
            if count.number:
                yield count.take()

    # -- accounts --------------------------------------------------------------------------------------------

    def _get_or_create_group(self, tenant: str, sort: _Sort) -> _Group:
        group = self._groups.get((tenant, sort))
        if group is None:
            group = self._groups[tenant, sort] = _Group()
        return group

    def _account_of(self, event: AuditEvent, sort: _Sort | None = None) -> tuple[_Group, Account]:
        sort = sort or _account_category(event)
        # An unauthenticated client chooses the tenant that it tries, so all of them are one group.
        group = self._get_or_create_group("" if sort is _Sort.UNAUTHENTICATED else event.tenant, sort)
        kind: Account = ()
        if event.may_grant:
            kind = event.event_type, _GRANTS, True
        elif event.first_access:
            kind = event.event_type, _FIRST_ACCESS, True
        elif sort not in (_Sort.CHANGES, _Sort.FAILED_CHANGES):
            kind = event.event_type, event.result, event.action in _DATA_ACTIONS or event.spared
        account = (_principal_or_address(event), *kind)
        if account not in group.held and len(group.held) >= ACCOUNTS_MAX:
            # The hash of a text differs in each process, so nobody can choose whom it shares with.
            return group, (hash(_principal_or_address(event)) % SHARED_ACCOUNTS, *kind)
        return group, account

    def _free_bytes(self) -> int:
        assert self._budget is not None
        return self._budget.bound_bytes * 3 // 4 - self._budget.used_bytes - self._charged

    def _account_limit_bytes(self, group: _Group, *, first_access: bool = False) -> int:
        assert self._budget is not None
        bound = self._budget.bound_bytes
        # The floor shrinks with the number of accounts, so that all floors together fit the last quarter.
        floor = min(bound // 128, bound // 32 // (len(self._groups) * (len(group.held) + 1)))
        taken = group.of_first_accesses if first_access else group.total
        return max(floor, (self._free_bytes() // 2 - taken) // 2)

    def _charge(self, group: _Group, account: Account, event: AuditEvent) -> None:
        size = self._size_of(event)
        group.add(account, size)
        self._charged += size

    def _charge_reports(self, event: AuditEvent) -> None:
        self._charge(self._get_or_create_group("", _Sort.REPORTS), _NOBODY, event)

    def _size_of(self, event: AuditEvent) -> int:
        return self._line_bytes() + _client_chosen_bytes(event)

    def _line_bytes(self) -> int:
        assert self._budget is not None
        return COMPRESSED_LINE_BYTES if self._budget.compressed else LINE_BYTES

    def _reduce_charges(self) -> None:
        hour = self._now_ms() // HOUR_MS
        if (
            self._budget is None or hour == self._repaid_hour
        ):  # A stop ends the counts early, and earns nothing.
            return
        self._repaid_hour = hour
        totals = {key: group.total for key, group in self._groups.items()}
        for key, total in _reduce_equally(totals, self._budget.hourly_bytes).items():
            group = self._groups[key]
            left = _reduce_equally(group.held, group.total - total)
            group.held, group.total, group.of_first_accesses = {}, 0, 0
            for account, held in left.items():
                if held:
                    group.add(account, held)
            if not group.held and not group.announced:
                del self._groups[key]

    def _count_unnamed(self, group: _Group, account: Account, event: AuditEvent) -> AuditEvent | None:
        assert self._budget is not None
        self._counted()
        if _account_category(event) is _Sort.UNAUTHENTICATED:
            event = replace(event, tenant="", namespace="")  # These are names that it has chosen too.
        resource_type = event.resource.partition(":")[0]
        kind = event.tenant, event.namespace, event.event_type, event.result
        key: Hashable = (
            *kind,
            _principal_or_address(event),
            event.action,
            resource_type,
            repr(_report_details(event)),
        )
        # These lines are written whatever the account holds, so their number must fit what is repaid.
        counts_max = min(COUNTS_MAX, max(16, self._budget.hourly_bytes // self._line_bytes() // 2))
        crowded = key not in group.unnamed and len(group.unnamed) >= counts_max
        if crowded:
            key = event.tenant, event.event_type, event.result
        count = group.unnamed.get(key)
        if count is not None:
            count.add(event, self._now_ms())
            return None
        count = group.unnamed[key] = _CoarseCount(
            _strip_user(event) if crowded else _strip_resource_names(event)
        )
        count.add(event, self._now_ms())
        self._charge(group, account, count.event)
        return None if key in group.announced else count.take()


def refusal_event(change: AuditEvent, number: int) -> AuditEvent:
    """Returns one audit event that records `number` changes of a request as denied, because their user has
    used up its fair share of the audit trail.
    """
    counted = _strip_resource_names(replace(change, event_type=AUTHORIZATION, result=DENIED))
    # A report takes a decision without `token_id` for one of 0.4.0.
    details = {**counted.details, "count": number, "token_id": None}
    return replace(counted, request_id=change.request_id, details=details)


def _reduce_equally[Key: Hashable](held: Mapping[Key, int], amount: int) -> dict[Key, int]:
    """Returns the balances in `held` after subtracting `amount` from them in equal parts. What a small
    balance does not need is subtracted from the larger ones.
    """
    left = {}
    for rank, key in enumerate(sorted(held, key=held.__getitem__)):
        part = min(held[key], amount // (len(held) - rank))
        left[key] = held[key] - part
        amount -= part
    return left


def _account_category(event: AuditEvent) -> _Sort:
    if "operator" in event.details:
        return _Sort.OPERATOR
    if event.event_type in CHANGES and not event.spared:
        return _Sort.CHANGES
    if event.principal == _ANONYMOUS:
        return _Sort.ANONYMOUS
    return _Sort.USERS if event.principal else _Sort.UNAUTHENTICATED


def _principal_or_address(event: AuditEvent) -> str:
    return event.client_ip if event.principal in ("", _ANONYMOUS) else event.principal


def _client_chosen_bytes(event: AuditEvent) -> int:
    """Returns the bytes of an audit event's texts that a client may have chosen, and so may have made
    incompressible.
    """
    if event.event_type in CHANGES:
        facts = list(event.details.values())
    else:
        facts = [event.details.get(name) for name in ("client_id", "client_software", "scope")]
    texts = [event.resource, event.request_id]
    if not event.principal:
        texts += event.tenant, event.namespace, event.mechanism, event.reason
    for fact in facts:
        if isinstance(fact, str):
            texts.append(fact)
        elif isinstance(fact, list | tuple):
            texts += fact[:LIST_ITEMS_MAX]
    return sum(map(text_bytes, texts))


def _stable_resource(event: AuditEvent) -> str:
    """Returns the resource under which an audit event is counted. All sessions count as ``session:*``,
    because each has a new id and would otherwise get its own line.
    """
    return f"session:{WILDCARD}" if event.resource.startswith("session:") else event.resource


def _stable_details(event: AuditEvent) -> dict[str, Fact]:
    return {name: fact for name, fact in event.details.items() if name not in _VARYING}


def _counting_key(event: AuditEvent) -> Hashable:
    who = event.principal, event.client_ip, event.listener, event.mechanism, event.tenant, event.namespace
    what = event.event_type, event.action, _stable_resource(event), event.result, event.reason
    return who, what, repr(_stable_details(event))


def _with_resource_only(event: AuditEvent) -> AuditEvent:
    resource, details = _stable_resource(event), _stable_details(event)
    return replace(event, resource=resource, details=details, request_id="", at_ms=None)


def _strip_resource_names(event: AuditEvent) -> AuditEvent:
    resource_type, colon, _ = event.resource.partition(":")
    return AuditEvent(
        event.event_type,
        event.action,
        f"{resource_type}:{WILDCARD}" if colon else resource_type,
        event.result,
        event.principal,
        TOGETHER,
        client_ip=event.client_ip if _principal_or_address(event) == event.client_ip else "",
        tenant=event.tenant,
        namespace=event.namespace,
        details={**_report_details(event), COUNTED_TOGETHER: True},
    )


def _strip_user(event: AuditEvent) -> AuditEvent:
    unnamed = _strip_resource_names(event)
    marks = {name: fact for name, fact in unnamed.details.items() if name != "groups"}
    return replace(
        unnamed, action=WILDCARD, resource="", principal="", client_ip="", namespace="", details=marks
    )


def _report_details(event: AuditEvent) -> dict[str, Fact]:
    """Returns the details of an audit event that access reports need, and that are therefore kept even in a
    summary line without resource names.
    """
    # Without these, a report would call the grants of the user's groups and roles unused.
    marks = {name: event.details[name] for name in ("groups", "engine") if name in event.details}
    if "operator" in event.details:
        marks["operator"] = True
    if "token_id" in event.details:
        marks["token_id"] = None  # A report takes a decision without this detail for one of 0.4.0.
    return marks
