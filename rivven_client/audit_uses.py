"""Sums up audit events: who used which topic, and what was allowed to whom. It grows only with the names."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from rivven_client.audit_chain import (
    COUNT_SECONDS,
    DETAILS,
    HIDDEN_WITHOUT,
    TrailEvent,
    TrailGaps,
    shifted,
    time_of,
)
from rivven_client.calls import Item
from rivven_client.error_texts import is_counted_together

IMPLIED = {
    **dict.fromkeys(("produce", "consume", "join", "write", "delete", "alter"), "describe"),
    "alter-configs": "describe-configs",
}
"""What a grant of an action also allows."""

UNKNOWN_RESOURCE = "?"
"""Stands for the resource of a decision whose line does not name it."""

ANYBODY = ""
"""Stands for the principal of a count that does not name one."""

_TEXT_CHARACTERS = 1_024
_PLAIN_ENGINES = ("acl", "rbac", "super-users")
_ROLE_OF_RULE = re.compile(r"role:([^ ]+)|ALLOW .* for Role:([^ ]+) from [^ ]+$")
_PENDING_KEPT = 10_000
_GROUPS_RECORDED = 100
_NAMES_KEPT = 10_000
"""For one principal and action, or its refusals. Some clients invent a group or an id for each request."""

_Decided = tuple[str, str, tuple[str, ...], tuple[str, ...], str, str, str]
"""The namespace, principal, groups, scope, rule, action and resource of an allowed decision."""


_AT_THE_EDGE = "this may have happened in the minute before or after the period"
_ESTIMATED = "the numbers are estimates, because the period's edge cuts a count of up to an hour"


class _CountPart(NamedTuple):
    """The part of a count by the hour that lies in the period."""

    since: str
    until: str
    number: int
    certain: bool
    """Whether at least one of its events surely lies in the period."""
    estimated: bool


class _TopicUse(msgspec.Struct, gc=False):
    since: str
    until: str
    wrote: int = 0
    read: int = 0
    refused: int = 0
    unmasked: frozenset[str] = frozenset()
    note: str = _AT_THE_EDGE


def _later(times: dict[str, str], name: str, at: str) -> None:
    if at > times.get(name, ""):
        times[name] = at


def _seconds_between(first: str, last: str) -> float:
    return (datetime.fromisoformat(last) - datetime.fromisoformat(first)).total_seconds()


def _part_in_period(details: Item, since: str, until: str) -> _CountPart | None:
    """A count's first event was within a minute of `counted_since`, and its last of `counted_until`."""
    first, last = str(details["counted_since"]), str(details["counted_until"])
    if last < since or first >= until:
        return None
    begin, end = max(first, since), min(last, shifted(until, -0.001))
    whole, inside = _seconds_between(first, last), _seconds_between(begin, end)
    number = int(details.get("count", 1))
    has_first = first >= since and shifted(first, COUNT_SECONDS) < until
    has_last = last < until and shifted(last, -COUNT_SECONDS) >= since
    certain = has_first or has_last or (first >= since and last < until)
    if whole - inside <= COUNT_SECONDS:
        return _CountPart(begin, end, number, certain, estimated=False)
    share = max(1, math.ceil(number * inside / whole))
    return _CountPart(begin, end, share, certain, estimated=inside > COUNT_SECONDS)


def _is_incomplete(name: str) -> bool:
    return "[hidden]" in name or len(name) >= _TEXT_CHARACTERS


class TrailUses:
    """Takes the events of all nodes, in any order of nodes. Only `tenant`'s own count as uses of rights."""

    def __init__(self, since: str, until: str, tenant: str, gaps: TrailGaps) -> None:
        self.since, self.until, self._late = since, until, shifted(until, COUNT_SECONDS)
        self._tenant, self._gaps, self._early = tenant, gaps, shifted(since, COUNT_SECONDS)
        self.users: dict[str, str] = {}
        self.tokens: dict[str, str] = {}
        self.unnamed_tokens: dict[str, str] = {}
        """When a principal last acted in a line that does not say with which token."""
        self.connected: set[str] = set()
        """The principals and tokens that had an open session. Its listings leave no line."""
        self.connected_unnamed: set[str] = set()
        """The principals, or `ANYBODY`, that had a session which was counted without its token."""
        self.lacks_groups = False
        self.by_policy: set[str] = set()
        """The principals and groups that a policy has allowed something, perhaps for a role of theirs."""
        self.changed: dict[str, str] = {}
        """When a grant or user was last set, during the period or later."""
        self.nodes_changed: dict[str, str] = {}
        self._decided: dict[_Decided, str] = {}
        self._topics: dict[tuple[str, str, str], _TopicUse] = {}
        self._topic_notes: dict[tuple[str, str], str] = {}
        self._lifts: dict[tuple[str, str, str, bool], list[str]] = {}
        """The first and last lift by place, principal, data rule, and whether the line names the topic."""
        self._intended: dict[tuple[str | None, str], list[str]] = {}
        self._names = Counter[tuple[str, ...]]()
        self._begun_later: set[str] = set()
        self._part: _CountPart | None = None
        """Set while the event that is being taken is a count by the hour."""
        self._estimated: set[tuple[str, str, str]] = set()

    def had_sessions(self, sessions: Iterable[tuple[str, int]]) -> None:
        self.connected.update(name for name, since_ms in sessions if time_of(since_ms) < self.until)

    def may_have_connected(self, principal: str) -> bool:
        return principal in self.connected or ANYBODY in self.connected_unnamed

    def take(self, trail: str, event: TrailEvent) -> None:
        at, kind, details = event.timestamp, event.event_type, event.details
        if at < self.since:
            return
        ours = (event.tenant or "") == self._tenant
        if kind.endswith("_change"):
            if ours:
                self._date(event)
            return
        if kind == "session" and ours and (at < self.until or "connected_at_ms" in details):
            token = details.get("credential_id") if details.get("credential") == "token" else ""
            since_ms = int(details.get("connected_at_ms", 0))
            self.had_sessions((str(name), since_ms) for name in (event.principal, token))
            if is_counted_together(event.reason, details) and time_of(since_ms) < self.until:
                self.connected_unnamed.add(event.principal or ANYBODY)
        self._part = None
        if "counted_since" in details:
            self._part = _part_in_period(details, self.since, self.until)
            if self._part is None:
                return
            event = replace(event, timestamp=self._part.until, details=details | {"count": self._part.number})
        elif at >= self.until and (at >= self._late or not self._counts_back(trail, event)):
            return
        together = is_counted_together(event.reason, event.details)
        if together and (kind != "authorization" or not event.principal):
            self._flooded(event)
            if not event.principal:
                return
        if kind == "authorization":
            self._decision(event, ours)
        elif kind == "authentication" and event.result == "success" and ours:
            token = details.get("credential_id") if details.get("credential") == "token" else None
            self._acted(event, token or details.get("token_id"), named=bool(details) and not together)
        elif kind == "data_rule" and event.action == "unmask":
            rule, topic = str(details.get("rule", "?")), (event.resource or "").removeprefix("topic:")
            self._lifted(event, rule, named=topic != "*")
            if topic != "*":
                self._topic(event, topic, event.principal or "").unmasked |= {rule}
        elif kind == "data_rule" and event.action == "refuse" and event.resource != "topic:*":
            self._refused(event, (event.resource or "").removeprefix("topic:"))
        elif kind == "residency" and event.action == "bridge-copy":
            self._topic(event, str(details.get("topic")), event.resource or "").wrote += 1
        elif kind in ("topic_create", "topic_delete") and event.result == "success":
            self._note_topic(event)

    def _since(self, event: TrailEvent) -> str:
        """When the events that a count stands for may have begun."""
        return self._part.since if self._part else shifted(event.timestamp, -COUNT_SECONDS)

    def _flooded(self, event: TrailEvent) -> None:
        """Notes the gap of a count without names. If it has no user either, anybody's use may be in it."""
        kind, who = event.event_type, event.principal
        hides: tuple[str, ...] = (DETAILS,)
        if not who and event.result in ("allowed", "success"):
            hides = HIDDEN_WITHOUT.get(kind, hides)
        reason = f"{kind} events of {who or 'a flood'} were counted together, without their names"
        self._gaps.add(_place(event), self._since(event), shifted(event.timestamp, 0.001), hides, reason)

    def _counts_back(self, trail: str, event: TrailEvent) -> bool:
        """Whether a line after the period may count uses in its last minute."""
        if event.event_type != "authorization":
            return event.action == "bridge-copy"
        details = event.details | {"count": 0, "first_use": None}
        kind = trail + repr(
            replace(event, sequence=0, previous="", timestamp="", request_id="", details=details)
        )
        if event.details.get("first_use"):
            self._begun_later.add(kind)
        return not event.request_id and kind not in self._begun_later  # A single decision has that id.

    def _has_room(self, *whose: str) -> bool:
        self._names[whose] += 1
        return self._names[whose] <= _NAMES_KEPT

    def _refused(self, event: TrailEvent, topic: str) -> None:
        at, place, who = event.timestamp, _place(event), event.principal or ""
        if (place, topic, who) in self._topics or self._has_room(place, who):
            self._topic(event, topic, who).refused += int(event.details.get("count", 1))
        else:
            self._gaps.add(
                place, shifted(at, -COUNT_SECONDS), at, (DETAILS,), f"{who} was refused more topics"
            )

    def _acted(self, event: TrailEvent, token: object, *, named: bool) -> None:
        _later(self.users, event.principal or "", event.timestamp)
        if token:
            _later(self.tokens, str(token), event.timestamp)
        if not named:
            _later(self.unnamed_tokens, event.principal or "", event.timestamp)

    def _decision(self, event: TrailEvent, ours: bool) -> None:
        at, details, allowed = event.timestamp, event.details, event.result == "allowed"
        who, action, resource = event.principal or "", event.action or "", event.resource or ""
        together = is_counted_together(event.reason, event.details)
        if together:
            reason = f"decisions about {who} were counted together, without their names"
            until = shifted(at, 0.001) if self._part else at  # A single event must leave a gap too.
            self._gaps.add(_place(event), self._since(event), until, (DETAILS,), reason)
        elif resource.startswith("topic:") and resource not in ("topic:*", "topic:"):
            count = int(details.get("count", 1))
            if not allowed:
                self._refused(event, resource[6:])
            elif action == "produce":
                self._topic(event, resource[6:], who).wrote += count
            elif action == "consume":
                self._topic(event, resource[6:], who).read += count
        if allowed and action == "unmask":
            self._lifted(event, resource.removeprefix("rule:"), named=False)
        if not ours:
            return
        self._acted(event, details.get("token_id"), named="token_id" in details and not together)
        if not allowed:
            return
        groups, rule = tuple(details.get("groups") or ()), str(details.get("rule") or "")
        if together or _is_incomplete(resource):
            resource = UNKNOWN_RESOURCE
        self.lacks_groups |= len(groups) > _GROUPS_RECORDED or any(map(_is_incomplete, groups))
        if _is_incomplete(who) or "truncated" in details:
            self._gaps.add(
                _place(event), shifted(at, -COUNT_SECONDS), at, ("requests",), "a line lacks names"
            )
        engine = details.get("engine")  # A count of one minute's excess names has none.
        if engine not in _PLAIN_ENGINES and (engine or not together):
            self.by_policy.update((who, *(f"group:{group}" for group in groups)))
        key = event.namespace or "", who, groups, tuple(details.get("scope") or ()), rule, action, resource
        if key not in self._decided and not self._has_room(key[0], who, action):
            key = *key[:6], UNKNOWN_RESOURCE
        if at > self._decided.get(key, ""):
            self._decided[key] = at

    def _topic(self, event: TrailEvent, topic: str, who: str) -> _TopicUse:
        key, at = (_place(event), topic, who), event.timestamp
        use = self._topics.get(key)
        if use is None:
            use = self._topics[key] = _TopicUse(at, at)
        elif at > use.until:
            use.until = at
        elif at < use.since:
            use.since = at
        if self._part is not None:
            use.since = min(use.since, self._part.since)
            if self._part.certain:
                use.note = ""
            if self._part.estimated:
                self._estimated.add(key)
        elif at < self.until and (at >= self._early or event.request_id or event.details.get("first_use")):
            use.note = ""
        return use

    def _lifted(self, event: TrailEvent, rule: str, *, named: bool) -> None:
        at = event.timestamp
        span = self._lifts.setdefault((_place(event), event.principal or "", rule, named), [at, at])
        span[:] = min(self._part.since if self._part else at, span[0]), max(at, span[1])

    def _note_topic(self, event: TrailEvent) -> None:
        topic, at = (event.resource or "").removeprefix("topic:"), event.timestamp
        if event.details.get("operation") == "restore":
            name = str(event.details.get("name"))
            self._topic_notes[_place(event), name] = f"the deleted topic {topic} was restored as this at {at}"
        elif event.event_type == "topic_delete" and event.principal and "operation" not in event.details:
            self._topic_notes[_place(event), topic] = f"a topic of this name was deleted at {at}"

    def _date(self, event: TrailEvent) -> None:
        kind, resource, details = event.event_type, event.resource or "", event.details
        namespace, names = event.namespace or "", list[str]()
        if kind == "acl_change" and event.action == "create":
            # Only the intent says which ACL it is. The results follow in the same order.
            waiting = self._intended.pop(request := (event.request_id, resource), [])
            if event.result == "intent":
                waiting.append(_acl_text(resource, details))
            elif waiting:
                names.append(f"{namespace}/{waiting.pop(0)}")
            if waiting and len(self._intended) < _PENDING_KEPT:
                self._intended[request] = waiting
        elif kind == "cluster_change" and resource.startswith("node:") and event.action != "ask-to-join":
            if event.result != "failure":
                _later(self.nodes_changed, resource.replace(":", " "), event.timestamp)
        elif kind == "role_change" and event.action != "delete":
            if "user" in details:  # A tenant's grouping.
                member = re.sub("^p:", "user:", str(details["user"]))
                names.append(f"{details.get('namespace') or ''}/{member} in {resource}")
            else:
                names += [f"{namespace}/{member} in {resource}" for member in details.get("given_to") or ()]
            names = names or [resource]
        elif kind == "user_change" and event.action != "delete":
            # Kafka's protocol does not tell a new user from a new password.
            names = [resource] if details.get("change") == "create" or "route" not in details else []
        for name in names if event.result == "success" else ():
            _later(self.changed, name, event.timestamp)

    def allowed(self) -> dict[tuple[str, str, str], dict[str, str]]:
        """When each resource was last allowed, by namespace ("" for any), holder or rule, and action.

        An implied action also stands as `only ACTION` if the principal did nothing there that implies it.
        """
        implied = {(key[0], key[1], IMPLIED[key[5]], key[6]) for key in self._decided if key[5] in IMPLIED}
        index: dict[tuple[str, str, str], dict[str, str]] = {}
        for (namespace, who, groups, scope, rule, action, resource), at in self._decided.items():
            members = [who, *(f"group:{group}" for group in groups)]
            names = [*members, "user:*", rule, *(entry for entry in scope if entry.startswith("role:"))]
            actions = [action]
            if action in IMPLIED.values() and (namespace, who, action, resource) not in implied:
                actions.append(f"only {action}")
            keys = [(name, each) for name in names for each in actions]
            if found := _ROLE_OF_RULE.match(rule):  # The role's members and permissions may differ by now.
                role = f"role:{found[1] or found[2]}"
                keys += [(role, each) for each in actions]
                if action not in IMPLIED.values() or len(actions) > 1:
                    keys += [(member, role) for member in members]
            for place in {namespace, ""}:
                for name, each in keys:
                    _later(index.setdefault((place, name, each), {}), resource, at)
        return index

    def topics(self) -> Iterator[Item]:
        unnamed: dict[tuple[str, str], list[str]] = {}
        for (place, who, rule, named), (first, last) in sorted(self._lifts.items()):
            known = self._lifts.get((place, who, rule, True), ["", ""])
            slack = 2 * COUNT_SECONDS
            if not named and not shifted(known[0], -slack) <= first <= last <= shifted(known[1], slack):
                unnamed.setdefault((place, who), []).append(rule)
        for (place, topic, who), use in sorted(self._topics.items()):
            doubtful = unnamed.get((place, who), []) if use.read else []
            notes = [self._topic_notes.get((place, topic)), use.note]
            if (place, topic, who) in self._estimated:
                notes[1:] = [_ESTIMATED if not use.note else f"{_ESTIMATED}, whose uses may all lie outside"]
            yield {
                "namespace": place,
                "topic": topic,
                "principal": who,
                **asdict(use),
                "unmasked": sorted(use.unmasked),
                "maybe_unmasked": [rule for rule in doubtful if rule not in use.unmasked],
                "note": "; ".join(filter(None, notes)),
            }


def _place(event: TrailEvent) -> str:
    return f"{event.tenant}/{event.namespace}" if event.namespace else event.tenant or ""


def _acl_text(resource: str, details: Item) -> str:
    """An ACL as decisions name it."""
    kind, _, name = ("cluster:kafka-cluster" if resource == "cluster" else resource).partition(":")
    what = f"{details.get('permission')} {details.get('operation')}".upper()
    pattern = "prefixed " if details.get("pattern") == "prefixed" else ""
    whom = f"for {details.get('rule_principal')} from {details.get('host')}"
    return f"{what} on {kind.upper().replace('-', '_')} {pattern}{name!r} {whom}"
