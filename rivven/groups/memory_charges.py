"""Charges the memory of groups and members to principals, and refuses changes beyond their shares. Pure.

A member is charged to the principal that sent its last request, and a group to the principal that created it.
A stored generation or share partition is charged to whoever changed it last; for offsets see
`offset_memory`. New state must fit the principal's share. Existing state may grow a quarter beyond it, so
that a principal at its limit can still rebalance. A change that adds no bytes always fits, and any member may
leave.

The unit of accounting is a *holding*: a group, a member, a stored generation or a share partition. It has one
principal, and *parts*, each with a cost, which events set or remove. `charge_decision` computes what a
decision's events would do, before anything changes, and `apply` does it. Members often have the very same set
of topic names, so such a set is charged to a principal once, however many of its holdings refer to it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from enum import Enum, StrEnum, auto
from typing import Any, NamedTuple

from msgspec.structs import replace

from rivven.groups import memory_costs
from rivven.groups.events import (
    CausesKept,
    ConsumerStored,
    GroupMoved,
    GroupRemoved,
    GroupRested,
    Key,
    MemberCharged,
    ShareStored,
)
from rivven.groups.group import Group, GroupStored
from rivven.groups.memory_costs import Cost
from rivven.machine.state_machine import Outcome
from rivven.shards.memory_pools import ShardLedger


class Pool(StrEnum):
    """The memory pools of groups. Each value is the setting or phrase that a refusal's message names."""

    MEMBERS = "group.members.max.bytes"
    STORED = "group.offsets.max.bytes"
    PENDING = "offsets in open transactions"


Room = Callable[[Pool, str, bool], int]
"""Returns the bytes a principal may still take from a pool, for new state (True) or for growth (False)."""


class _Part(Enum):
    """The kinds of memory cost that a group or member is charged for, other than the stored records of
    broker-assigned groups.
    """

    LIVE = auto()  # A classic group or member in memory.
    STORED = auto()  # A classic group's stored record.
    RESOLVED = auto()  # The topics that a member's subscription stands for.
    REPORT = auto()  # The task offsets that a streams member has reported.
    CAUSES = auto()  # Why a share partition's records have failed.


_Key = tuple[str, Any]
"""Identifies what is charged: a group id, paired with a member id, a share group's partition, `_GROUP` (the
group itself) or `_GENERATION` (its stored generation).
"""
_GROUP, _GENERATION = "", None

_Change = tuple[_Key, object, Cost | None]
_SetKey = tuple[str, int, int]
"""The key of a shared set of topic names: (principal, the set's `id`, its size in bytes)."""


class _Holding(NamedTuple):
    """What one group, member, generation or share partition costs, and the principal that pays for it."""

    principal: str
    parts: dict[object, Cost]


_NOTHING = _Holding("", {})
_BESIDE_A_MEMBER = frozenset({_Part.RESOLVED, _Part.REPORT})
"""The kinds of memory cost that a member has besides its stored record. They are removed with that record."""


class Charges:
    """Accounts for the memory of one state machine's groups and members, by principal. `classic` has the
    machine's classic groups, which it must change only after it has called `apply`.
    """

    def __init__(self, classic: Mapping[str, Group]) -> None:
        self.ledgers = {pool: ShardLedger() for pool in Pool}
        self._classic = classic
        self._holdings: dict[_Key, _Holding] = {}
        self._sets: dict[_SetKey, int] = {}
        """Reference counts of the sets of topic names that members share. The charges keep each set alive, so
        its `id` is unique.
        """

    @property
    def holding_count(self) -> int:
        """The number of groups, stored generations, members and share records that are charged."""
        return len(self._holdings)

    def apply(self, event: object) -> None:
        if isinstance(event, MemberCharged):
            if known := self._holdings.get(key := (event.group_id, event.member_id)):
                self._replace_charges(key, _Holding(event.principal, known.parts))
            return
        for key, parts in self._costs_after([event]).items():
            self._replace_charges(key, _Holding(getattr(event, "principal", "") or self._payer(key), parts))

    def signed(self, event: Any) -> Any:
        """Returns the durable event with `principal` set to the principal that is charged for it now."""
        return _with_payer(event, self._payer)

    def payer_of(self, group_id: str, member_id: str = _GROUP) -> str:
        return self._payer((group_id, member_id))

    def charge_decision(
        self, outcome: Outcome, principal: str, room: Room | None, speaker: _Key | None = None
    ) -> Outcome | Pool:
        """Charges the memory that a decision adds. Returns the outcome with the paying principals filled in,
        or else the memory pool that has no room for it.

        `speaker` is the member that sent the request. Without `room`, nothing is refused.
        """
        after = self._costs_after([*outcome.events, *outcome.volatile])
        if speaker and (member := self._holdings.get(speaker)):
            principal = principal or member.principal  # Partition leaders act for share members.
            # The member moves to its new principal, even if the request changes nothing else.
            if member.principal != principal:
                after.setdefault(speaker, member.parts)
            # The member leaves, which is never refused.
            if not after.get(speaker, member.parts):
                room = None
        if not after:
            return outcome

        def payer(key: _Key) -> str:
            """Returns the principal to charge for a key. The request's sender pays for new state, its own
            member, the generations and partitions that it changes, and a group without a payer.
            """
            known = self._holdings.get(key)
            own = known is None or key == speaker or not isinstance(key[1], str)
            unpaid = known is not None and not known.principal and not _is_member(key)
            return principal if principal and (own or unpaid) else self._payer(key)

        if room is not None and (full := self._full_pool(after, payer, room, bool(outcome.events))):
            return full
        # Volatile state has no record that could name its payer, so a change of payer is an event.
        moved = tuple(
            MemberCharged(*key, payer(key))
            for key, parts in after.items()
            if parts and isinstance(key[1], str) and payer(key) != self._holdings.get(key, _NOTHING).principal
        )
        events = tuple(_with_payer(event, payer) for event in outcome.events)
        return replace(outcome, events=events, volatile=outcome.volatile + moved)

    def _full_pool(
        self, after: dict[_Key, dict[object, Cost]], payer: Callable[[_Key], str], room: Room, writes: bool
    ) -> Pool | None:
        """Returns a memory pool in which some principal has no room for the costs in `after`, or None.

        `writes` says whether the decision has durable events.
        """
        growth = Counter[tuple[Pool, str]]()  # Bytes, by pool and principal.
        added = Counter[Pool]()  # New groups and members. They get less room than growth does.
        uses = Counter[_SetKey]()  # New references to each set of topic names.
        for key, parts in after.items():
            who = payer(key)
            pool = _pool(key)
            before = self._holdings.get(key, _NOTHING).parts
            if _is_member(key) or key[1] == _GROUP:
                added[pool] += bool(parts) - bool(before)
            if before and not writes and _Part.RESOLVED in parts.keys() - before.keys():
                continue  # A member loaded from the log only regains its former resolved topics.
            for step, some in ((1, parts), (-1, before)):
                for cost in some.values():
                    growth[pool, who] += step * cost.size
                    for names, size in cost.sets:
                        uses[who, id(names), size] += step
        # A set of names costs memory when its first reference appears, and frees it when the last goes.
        for shared, step in uses.items():
            count = self._sets.get(shared, 0)
            who, _, size = shared
            if count == 0 and step > 0:
                growth[Pool.MEMBERS, who] += size
            elif count > 0 and count + step <= 0:
                growth[Pool.MEMBERS, who] -= size
        for (pool, who), size in growth.items():
            if size > 0 and size > room(pool, who, added[pool] > 0):
                return pool
        return None

    def _payer(self, key: _Key) -> str:
        """Returns the principal that is charged for a key.

        State without a requester, such as a loaded member, is charged like its group.
        """
        holdings = self._holdings
        return (holdings.get(key) or holdings.get((key[0], _GROUP), _NOTHING)).principal

    def _replace_charges(self, key: _Key, new: _Holding) -> None:
        """Replaces the memory charges of one group, member or share partition, and books the difference in
        its pool's ledger."""
        ledger = self.ledgers[_pool(key)]
        # Add the new costs, then subtract the old, so that a set of names that stays keeps a reference.
        for step, (principal, parts) in ((1, new), (-1, self._holdings.pop(key, _NOTHING))):
            for cost in parts.values():
                ledger.add(principal, step * cost.size)
                for names, size in cost.sets:
                    shared = principal, id(names), size
                    before = self._sets.pop(shared, 0)
                    if before + step:
                        self._sets[shared] = before + step
                    if not (before and before + step):  # The set's first reference, or its last.
                        ledger.add(principal, step * size)
        if new.parts:
            self._holdings[key] = new

    def _costs_after(self, events: list[Any]) -> dict[_Key, dict[object, Cost]]:
        """Returns the memory costs that each affected group, member, generation or share partition will have
        after these events.
        """
        after: dict[_Key, dict[object, Cost]] = {}
        for event in events:
            for key, part, cost in self._cost_changes(event):
                if key not in after:
                    after[key] = self._holdings.get(key, _NOTHING).parts.copy()
                if cost is None:
                    after[key].pop(part, None)
                else:
                    after[key][part] = cost
                # Without its record the member is gone, whatever a later event of the same decision says.
                if after[key].keys() <= _BESIDE_A_MEMBER:
                    after[key].clear()
        return after

    def _cost_changes(self, event: Any) -> Iterator[_Change]:
        """Yields the memory costs that an event changes, as (what is charged, kind of cost, new cost or
        None)."""
        match event:
            case ConsumerStored():
                cost = None if event.value is None else memory_costs.consumer_record(event)
                yield _key(event), (type(event), event.key), cost
                if cost is None and event.key is Key.MEMBER:
                    yield from ((_key(event), part, None) for part in _BESIDE_A_MEMBER)
            case ShareStored():
                yield (
                    _key(event),
                    ShareStored,
                    None if event.value is None else memory_costs.share_record(event),
                )
                if event.value is None:
                    yield _key(event), _Part.CAUSES, None
            case CausesKept(group_id, partition, causes):
                size = sum(map(memory_costs.failure_cause, causes.values()))
                yield (group_id, partition), _Part.CAUSES, Cost(size) if causes else None
            case GroupStored(group_id, protocol_type):
                yield (group_id, _GROUP), _Part.STORED, memory_costs.classic_group(group_id, protocol_type)
                yield (
                    (group_id, _GENERATION),
                    _Part.STORED,
                    memory_costs.generation(event) if event.members else None,
                )
            case GroupRemoved(group_id):
                yield from (((group_id, name), _Part.STORED, None) for name in (_GROUP, _GENERATION))
            case GroupMoved(group):
                yield from self._share_state_costs(group)
            case GroupRested(group_id):
                yield from self._share_state_costs(Group(group_id))
            case _ if hasattr(event, "resolved"):  # `MemberSeen` is imported only for broker-assigned groups.
                yield from self._resolved_topic_costs(event)

    def _share_state_costs(self, new: Group) -> Iterator[_Change]:
        """Yields the memory costs that change when this new state of a classic group replaces its current
        one.
        """
        name = new.group_id
        old = self._classic.get(name) or Group(name)
        if new.idle:
            yield (name, _GROUP), _Part.LIVE, None
        elif _Part.STORED in self._holdings.get((name, _GROUP), _NOTHING).parts:
            yield (name, _GROUP), _Part.LIVE, memory_costs.revived_group(new.protocol_type)
        else:
            yield (name, _GROUP), _Part.LIVE, memory_costs.classic_group(name, new.protocol_type)
        # `changed` is valid only for a copy of the live group, not for a restored or an idle group.
        changed = new.changed if old.members and new.members else old.members.keys() | new.members.keys()
        for member_id in changed | (old.pending.keys() ^ new.pending.keys()):
            if member_id in new.members:
                yield (name, member_id), _Part.LIVE, memory_costs.classic_member(name, new.members[member_id])
            else:
                cost = memory_costs.pending_id(name, member_id) if member_id in new.pending else None
                yield (name, member_id), _Part.LIVE, cost

    def _resolved_topic_costs(self, event: Any) -> Iterator[_Change]:
        """Yields the changed costs of a member's resolved topics and reported task offsets."""
        key = event.group_id, event.member_id
        if event.resolved is not None:
            cost = memory_costs.resolved_topics(event.resolved)
            known = self._holdings.get(key, _NOTHING).parts
            if _name_set_ids(cost) != _name_set_ids(known.get(_Part.RESOLVED, Cost(0))):
                yield key, _Part.RESOLVED, cost
        if event.report is not None:
            yield key, _Part.REPORT, memory_costs.task_offsets(event.report)


def _name_set_ids(cost: Cost) -> list[int]:
    return [id(names) for names, _ in cost.sets]


def _key(event: ConsumerStored | ShareStored | GroupStored) -> _Key:
    """Identifies the group, member, generation or share partition whose memory a durable event changes."""
    if isinstance(event, GroupStored):
        return event.group_id, _GENERATION if event.members else _GROUP
    if isinstance(event, ConsumerStored):
        return event.group_id, event.member_id
    return event.group_id, event.key or _GROUP


def _with_payer(event: Any, payer: Callable[[_Key], str]) -> Any:
    """Returns a durable event with its payer's name, so that a replay charges the same principal."""
    stores = isinstance(event, ConsumerStored | ShareStored) and event.value is not None
    if (stores or isinstance(event, GroupStored)) and (principal := payer(_key(event))):
        return replace(event, principal=principal)
    return event


def _is_member(key: _Key) -> bool:
    return isinstance(key[1], str) and key[1] != _GROUP


def _pool(key: _Key) -> Pool:
    return Pool.MEMBERS if key[1] is _GENERATION or _is_member(key) else Pool.STORED
