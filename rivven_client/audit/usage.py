"""Sums up audit events for the access report: who used which topic, and what was allowed to whom.

`audit.report` feeds each node's events to `TrailUses.add_event`, and `audit.access_verdicts` then judges
grants, tokens and users by the sums. No event is kept, so memory grows with the number of names and not with
the trail.

Terms:

- The *period* is the time that the report covers, from `since` up to but excluding `until`. Times are ISO
  texts in UTC, which compare like the moments that they name.
- A *decision* is an `authorization` event: a request was allowed or denied.
- A *count* is one line that stands for repeated events. A count by the minute is written up to
  `COUNT_SECONDS` after its events. A count by the hour has `counted_since` and `counted_until`.
- In a flood, events are *counted together*: their line lacks the resource, and perhaps the principal.
- A *lift* is a read for which a data rule's mask was lifted.

An operator may revoke what the report calls unused, so doubt must never look like disuse. A count that may
reach into the period is taken as a use, and its topic's row gets a note. A line that lacks a name becomes a
gap or a use of `UNKNOWN_RESOURCE`, which the judge turns into "cannot tell".
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from rivven_client.admin.calls import Item
from rivven_client.audit.chain import (
    COUNT_SECONDS,
    DETAILS,
    HIDDEN_WITHOUT,
    TrailEvent,
    TrailGaps,
    shift_time,
    time_of,
)
from rivven_client.error_texts import is_counted_together

IMPLIED = {
    **dict.fromkeys(("produce", "consume", "join", "write", "delete", "alter"), "describe"),
    "alter-configs": "describe-configs",
}
"""For an action, the other action that a grant of it also allows."""

DELEGATING_ACTIONS = ("rbac-policy-manage", "rbac-assignment-manage")
"""The actions with which a tenant's delegate passes rights on."""

RBAC_ACTIONS = ("rbac-view", *DELEGATING_ACTIONS)

UNKNOWN_RESOURCE = "?"
"""Stands for the resource of a decision whose line does not name it."""

ANY_TOPIC = "topic:*"
"""The resource of the decision whether an idempotent producer may write to some topic."""

ANYBODY = ""
"""Stands for the principal of a count that does not name one."""

_TEXT_CHARACTERS = 1_024
"""A name of this length may have been truncated when its audit line was written."""
_PLAIN_ENGINES = ("acl", "rbac", "super-users")
_ROLE_OF_RULE = re.compile(r"role:([^ ]+)|ALLOW .* for Role:([^ ]+) from [^ ]+$")
_PENDING_KEPT = 10_000
_GROUPS_RECORDED = 100
_NAMES_KEPT = 10_000
"""How many resources are kept for one principal and action, or for one principal's refusals.

Some clients invent a group or an id for each request.
"""

_AT_THE_EDGE = "this may have happened in the minute before or after the period"
_ESTIMATED = "the numbers are estimates, because the period's edge cuts a count of up to an hour"


class _AllowedRequest(NamedTuple):
    """Identifies an allowed request in the audit log: who was allowed which action on which resource, and
    by which access rule."""

    namespace: str
    principal: str
    groups: tuple[str, ...]
    scope: tuple[str, ...]
    rule: str
    action: str
    resource: str


class RoleManager(NamedTuple):
    """A login that has viewed or changed a tenant's policies or groupings."""

    principal: str
    groups: tuple[str, ...]
    scope: tuple[str, ...]


class _Lift(NamedTuple):
    """Identifies a principal's reads of unmasked data, for which the mask of one data rule was lifted."""

    realm: str
    principal: str
    rule: str
    names_topic: bool


class _CountPart(NamedTuple):
    """The part of an hourly count of audit events that lies in the report's period."""

    since: str
    until: str
    number: int
    certain: bool
    """Whether at least one of the counted events surely lies in the period."""
    estimated: bool


class _TopicUse(msgspec.Struct, gc=False):
    """One principal's use of one topic, as a row of the access report.

    Its `note` warns that the use may lie outside the report's period, and is emptied once a use surely lies
    inside.
    """

    since: str
    until: str
    wrote: int = 0
    read: int = 0
    refused: int = 0
    unmasked: frozenset[str] = frozenset()
    note: str = _AT_THE_EDGE


def _keep_latest(times: dict[str, str], name: str, at: str) -> None:
    if at > times.get(name, ""):
        times[name] = at


def _seconds_between(first: str, last: str) -> float:
    return (datetime.fromisoformat(last) - datetime.fromisoformat(first)).total_seconds()


def _part_in_period(details: Item, since: str, until: str) -> _CountPart | None:
    """Cuts an hourly count of audit events down to the report's period, or returns None if the two do not
    overlap.

    The first counted event was within a minute of `counted_since`, and the last within a minute of
    `counted_until`.
    """
    first, last = str(details["counted_since"]), str(details["counted_until"])
    if last < since or first >= until:
        return None
    begin, end = max(first, since), min(last, shift_time(until, -0.001))
    whole, inside = _seconds_between(first, last), _seconds_between(begin, end)
    number = int(details.get("count", 1))
    has_first = first >= since and shift_time(first, COUNT_SECONDS) < until
    has_last = last < until and shift_time(last, -COUNT_SECONDS) >= since
    certain = has_first or has_last or (first >= since and last < until)
    # Less than a minute sticks out, which is within the precision of the count's own times.
    if whole - inside <= COUNT_SECONDS:
        return _CountPart(begin, end, number, certain, estimated=False)
    # Assume steady use, and never round a possible use down to none.
    share = max(1, math.ceil(number * inside / whole))
    return _CountPart(begin, end, share, certain, estimated=inside > COUNT_SECONDS)


def _is_incomplete(name: str) -> bool:
    return "[hidden]" in name or len(name) >= _TEXT_CHARACTERS


class TrailUses:
    """The sums of the audit events of all nodes. The nodes may come in any order.

    The use of topics is summed for every tenant, but only events of `tenant` count as uses of rights.
    """

    def __init__(self, since: str, until: str, tenant: str, gaps: TrailGaps) -> None:
        self.since, self.until = since, until
        self._early = shift_time(since, COUNT_SECONDS)
        """Repeated events are audited as one count per minute. A count dated before this time may include
        events from before the report's period.
        """
        self._late = shift_time(until, COUNT_SECONDS)
        """Repeated events are audited as one count per minute. A count dated before this time may still
        include events of the report's period.
        """
        self._tenant = tenant
        self._gaps = gaps
        self.users: dict[str, str] = {}
        """When each principal last logged in or made a request."""
        self.tokens: dict[str, str] = {}
        """When each token was last used, by its id."""
        self.unnamed_tokens: dict[str, str] = {}
        """When each principal last appeared in an audit event that does not name the token that it used."""
        self.connected: set[str] = set()
        """The principals and tokens that had an open session.

        They may have listed topics or groups, which leaves no audit event.
        """
        self.connected_unnamed: set[str] = set()
        """The principals, or `ANYBODY`, whose login appears only in a count of audit events that does not
        name the token."""
        self.lacks_groups = False
        """Whether the audit log recorded some authorization decision without the full list of its user's
        groups."""
        self.by_policy: set[str] = set()
        """The principals and groups whose request a Cedar policy has allowed, perhaps because of one of
        their roles."""
        self.changed: dict[str, str] = {}
        """When a grant or user was last set, during the period or later."""
        self.nodes_changed: dict[str, str] = {}
        """When each node was last the subject of a change to the cluster."""
        self._decided: dict[_AllowedRequest, str] = {}
        """When each distinct authorization decision was last recorded in the audit log."""
        self._topics: dict[tuple[str, str, str], _TopicUse] = {}
        """The summed use of topics, by tenant or namespace, topic and principal."""
        self._topic_notes: dict[tuple[str, str], str] = {}
        self._lifts: dict[_Lift, list[str]] = {}
        """The first and the last time at which each principal read data without each mask."""
        self._intended: dict[tuple[str | None, str], list[str]] = {}
        """The ACLs for which the audit log has the intent to create them, but no result yet, by request id
        and resource."""
        self._names = Counter[tuple[str, ...]]()
        """How many resource names were seen for each principal and action, or in a principal's refusals."""
        self._begun_later: set[str] = set()
        """The kinds of authorization decisions that the audit log first records after the report's period."""
        self._part: _CountPart | None = None
        """While an hourly count of audit events is being added, the part of it that lies in the report's
        period."""
        self._estimated: set[tuple[str, str, str]] = set()
        """The uses of topics (keys of `_topics`) whose request counts are only estimates."""

    def note_sessions(self, sessions: Iterable[Sequence[Any]]) -> None:
        """Notes the principals and tokens that had a session which began before the end of the report's
        period. Each session is a pair of a name and a time."""
        self.connected.update(name for name, since_ms in sessions if time_of(since_ms) < self.until)

    def may_have_connected(self, principal: str) -> bool:
        return principal in self.connected or ANYBODY in self.connected_unnamed

    def add_event(self, trail: str, event: TrailEvent) -> None:
        """Adds one audit event of the node `trail` to the sums, as far as it concerns the report's period."""
        at, kind, details = event.timestamp, event.event_type, event.details
        if at < self.since:
            return
        ours = (event.tenant or "") == self._tenant
        # Changes after the period matter too: today's grant may not have existed during the period.
        if kind.endswith("_change"):
            if ours:
                self._note_change(event)
            return
        # A line after the period can tell of a session that was already open during it.
        if kind == "session" and ours and (at < self.until or "connected_at_ms" in details):
            token = details.get("credential_id") if details.get("credential") == "token" else ""
            since_ms = int(details.get("connected_at_ms", 0))
            self.note_sessions((str(name), since_ms) for name in (event.principal, token))
            if is_counted_together(event.reason, details) and time_of(since_ms) < self.until:
                self.connected_unnamed.add(event.principal or ANYBODY)
        self._part = None
        if "counted_since" in details:
            self._part = _part_in_period(details, self.since, self.until)
            if self._part is None:
                return
            event = replace(event, timestamp=self._part.until, details=details | {"count": self._part.number})
        elif at >= self.until and (at >= self._late or not self._may_count_into_period(trail, event)):
            return
        together = is_counted_together(event.reason, event.details)
        if together and (kind != "authorization" or not event.principal):
            self._note_flood_gap(event)
            if not event.principal:
                return
        self._add_use(event, ours=ours, together=together)

    def _add_use(self, event: TrailEvent, *, ours: bool, together: bool) -> None:
        """Adds an audit event that may lie in the report's period to the sums.

        `ours` is whether the event belongs to the report's tenant.
        """
        kind, details = event.event_type, event.details
        if kind == "authorization":
            self._add_decision(event, ours)
        elif kind == "authentication" and event.result == "success" and ours:
            token = details.get("credential_id") if details.get("credential") == "token" else None
            self._note_activity(event, token or details.get("token_id"), named=bool(details) and not together)
        elif kind == "data_rule" and event.action == "unmask":
            rule, topic = str(details.get("rule", "?")), (event.resource or "").removeprefix("topic:")
            # A lift on `topic:*` does not say which topic was read, so `topics` can only suspect it.
            self._note_unmasked_read(event, rule, named=topic != "*")
            if topic != "*":
                self._touch_topic_row(event, topic, event.principal or "").unmasked |= {rule}
        elif kind == "data_rule" and event.action == "refuse" and event.resource != "topic:*":
            self._count_refusal(event, (event.resource or "").removeprefix("topic:"))
        elif kind == "residency" and event.action == "bridge-copy":
            # A bridge's copy is no request of a principal, so the line's resource stands as the writer.
            self._touch_topic_row(event, str(details.get("topic")), event.resource or "").wrote += 1
        elif kind in ("topic_create", "topic_delete") and event.result == "success":
            self._note_topic(event)

    def _count_start_time(self, event: TrailEvent) -> str:
        """Returns the earliest time of the repeated events that one counting audit line stands for."""
        return self._part.since if self._part else shift_time(event.timestamp, -COUNT_SECONDS)

    def _note_flood_gap(self, event: TrailEvent) -> None:
        """Notes a gap in the access report for audit events that the broker only counted during a flood,
        without their names.

        If the count has no principal either, anybody's use may be hidden in it.
        """
        kind, who = event.event_type, event.principal
        hides: tuple[str, ...] = (DETAILS,)
        if not who and event.result in ("allowed", "success"):
            hides = HIDDEN_WITHOUT.get(kind, hides)
        reason = f"{kind} events of {who or 'a flood'} were counted together, without their names"
        self._gaps.add(
            _realm_of(event), self._count_start_time(event), shift_time(event.timestamp, 0.001), hides, reason
        )

    def _may_count_into_period(self, trail: str, event: TrailEvent) -> bool:
        """Whether an audit line just after the report's period may count repeated events from the period's
        last minute."""
        if event.event_type != "authorization":
            return event.action == "bridge-copy"
        details = event.details | {"count": 0, "first_use": None}
        # Lines that differ only in their number, time and count are repeats of one decision.
        kind = trail + repr(
            replace(event, sequence=0, previous="", timestamp="", request_id="", details=details)
        )
        if event.details.get("first_use"):
            self._begun_later.add(kind)
        # A line with a request id is a single decision, made at its own time and thus after the period.
        return not event.request_id and kind not in self._begun_later

    def _has_room(self, *whose: str) -> bool:
        """Counts one more resource name for the principal and action `whose`, and returns whether that
        stays within the limit `_NAMES_KEPT`."""
        self._names[whose] += 1
        return self._names[whose] <= _NAMES_KEPT

    def _count_refusal(self, event: TrailEvent, topic: str) -> None:
        at, realm, who = event.timestamp, _realm_of(event), event.principal or ""
        if (realm, topic, who) in self._topics or self._has_room(realm, who):
            self._touch_topic_row(event, topic, who).refused += int(event.details.get("count", 1))
        else:
            self._gaps.add(
                realm, shift_time(at, -COUNT_SECONDS), at, (DETAILS,), f"{who} was refused more topics"
            )

    def _note_activity(self, event: TrailEvent, token: object, *, named: bool) -> None:
        """Notes that an audit event's principal and token were used.

        `named` is False if the event does not say which token it was.
        """
        _keep_latest(self.users, event.principal or "", event.timestamp)
        if token:
            _keep_latest(self.tokens, str(token), event.timestamp)
        if not named:
            _keep_latest(self.unnamed_tokens, event.principal or "", event.timestamp)

    def _add_decision(self, event: TrailEvent, ours: bool) -> None:
        """Adds an audited authorization decision to the use of its topic.

        If it belongs to the report's tenant (`ours`), it also counts as a use of rights.
        """
        at, details, allowed = event.timestamp, event.details, event.result == "allowed"
        who, action, resource = event.principal or "", event.action or "", event.resource or ""
        together = is_counted_together(event.reason, event.details)
        if together:
            reason = f"decisions about {who} were counted together, without their names"
            until = shift_time(at, 0.001) if self._part else at  # A single event must leave a gap too.
            self._gaps.add(_realm_of(event), self._count_start_time(event), until, (DETAILS,), reason)
        elif resource.startswith("topic:") and resource not in ("topic:*", "topic:"):
            count = int(details.get("count", 1))
            topic = resource.removeprefix("topic:")
            if not allowed:
                self._count_refusal(event, topic)
            elif action == "produce":
                self._touch_topic_row(event, topic, who).wrote += count
            elif action == "consume":
                self._touch_topic_row(event, topic, who).read += count
        if allowed and action == "unmask":
            self._note_unmasked_read(event, resource.removeprefix("rule:"), named=False)
        if not ours:
            return
        self._note_activity(event, details.get("token_id"), named="token_id" in details and not together)
        if not allowed:
            return
        groups = tuple(details.get("groups") or ())
        rule = str(details.get("rule") or "")
        if together or _is_incomplete(resource):
            resource = UNKNOWN_RESOURCE
        self.lacks_groups |= len(groups) > _GROUPS_RECORDED or any(map(_is_incomplete, groups))
        if _is_incomplete(who) or "truncated" in details:
            self._gaps.add(
                _realm_of(event), shift_time(at, -COUNT_SECONDS), at, ("requests",), "a line lacks names"
            )
        engine = details.get("engine")  # A count of one minute's excess names has none.
        if engine not in _PLAIN_ENGINES and (engine or not together):
            self.by_policy.update((who, *(f"group:{group}" for group in groups)))
        scope = tuple(details.get("scope") or ())
        decision = _AllowedRequest(event.namespace or "", who, groups, scope, rule, action, resource)
        if decision not in self._decided and not self._has_room(decision.namespace, who, action):
            decision = decision._replace(resource=UNKNOWN_RESOURCE)
        if at > self._decided.get(decision, ""):
            self._decided[decision] = at

    def _touch_topic_row(self, event: TrailEvent, topic: str, who: str) -> _TopicUse:
        """Returns the access report's row for this topic and principal, with its first and last time
        extended to include the audit event."""
        key, at = (_realm_of(event), topic, who), event.timestamp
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
        # A single decision and a first use are dated exactly, even in the period's first minute.
        elif at < self.until and (at >= self._early or event.request_id or event.details.get("first_use")):
            use.note = ""
        return use

    def _note_unmasked_read(self, event: TrailEvent, rule: str, *, named: bool) -> None:
        at = event.timestamp
        span = self._lifts.setdefault(_Lift(_realm_of(event), event.principal or "", rule, named), [at, at])
        span[:] = min(self._part.since if self._part else at, span[0]), max(at, span[1])

    def _note_topic(self, event: TrailEvent) -> None:
        """Notes that a topic was deleted or restored, after which its name stands for two different topics
        in the access report."""
        topic, at = (event.resource or "").removeprefix("topic:"), event.timestamp
        if event.details.get("operation") == "restore":
            name = str(event.details.get("name"))
            self._topic_notes[_realm_of(event), name] = (
                f"the deleted topic {topic} was restored as this at {at}"
            )
        elif event.event_type == "topic_delete" and event.principal and "operation" not in event.details:
            self._topic_notes[_realm_of(event), topic] = f"a topic of this name was deleted at {at}"

    def _note_change(self, event: TrailEvent) -> None:
        """Notes when a grant, a user or a node was last changed."""
        kind, resource, details = event.event_type, event.resource or "", event.details
        namespace = event.namespace or ""
        names: list[str] = []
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
                _keep_latest(self.nodes_changed, resource.replace(":", " "), event.timestamp)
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
        if event.result == "success":
            for name in names:
                _keep_latest(self.changed, name, event.timestamp)

    def latest_groups(self) -> dict[str, tuple[str, ...]]:
        """Returns the groups that each principal had in its last allowed request."""
        in_order = sorted(self._decided, key=self._decided.__getitem__)
        return {decision.principal: decision.groups for decision in in_order}

    def role_managers(self) -> set[RoleManager]:
        return {
            RoleManager(decision.principal, decision.groups, decision.scope)
            for decision in self._decided
            if decision.action in RBAC_ACTIONS
        }

    def _implied_requests(self) -> set[_AllowedRequest]:
        """Returns the requests, without their rules, that the rights behind other requests allow as well."""
        implied: set[_AllowedRequest] = set()
        for decision in self._decided:
            # A policy, or an ACL for one address, need not hold for the login's other requests.
            for_one_address = decision.rule.startswith("ALLOW ") and not decision.rule.endswith(" from *")
            if for_one_address or decision.principal in self.by_policy:
                continue
            if decision.action in IMPLIED:
                implied.add(decision._replace(rule="", action=IMPLIED[decision.action]))
            names_topic = decision.resource.startswith("topic:") and decision.resource != ANY_TOPIC
            if decision.action == "produce" and names_topic:
                implied.add(decision._replace(rule="", resource=ANY_TOPIC))
        return implied

    def allowed(
        self, groups_today: Mapping[str, Sequence[str]], earlier: TrailUses | None = None
    ) -> dict[tuple[str, str, str], dict[str, str]]:
        """When each resource was last allowed, by namespace ("" for any), holder or rule, and action.

        A request stands under the groups that its user had then, and under those of today, through which the
        same request would now be allowed.

        An action that another can imply, such as describe, also stands as `only ACTION` unless the same login
        did something that implies it, in this period or in the `earlier` one.
        """
        implied = self._implied_requests()
        if earlier is not None:
            implied |= earlier._implied_requests()
        index: dict[tuple[str, str, str], dict[str, str]] = {}
        for decision, at in self._decided.items():
            namespace, who, groups, scope, rule, action, resource = decision
            members = [who, *(f"group:{group}" for group in {*groups, *groups_today.get(who, ())})]
            names = [*members, "user:*", rule, *(entry for entry in scope if entry.startswith("role:"))]
            actions = [action]
            is_implicit = action in IMPLIED.values() or (action, resource) == ("produce", ANY_TOPIC)
            stands_alone = is_implicit and decision._replace(rule="") not in implied
            if stands_alone:
                actions.append(f"only {action}")
            keys = [(name, each) for name in names for each in actions]
            if found := _ROLE_OF_RULE.match(rule):  # The role's members and permissions may differ by now.
                role = f"role:{found[1] or found[2]}"
                keys += [(role, each) for each in actions]
                if not is_implicit or stands_alone:
                    keys += [(member, role) for member in members]
            for realm in {namespace, ""}:
                for name, each in keys:
                    _keep_latest(index.setdefault((realm, name, each), {}), resource, at)
        return index

    def topics(self) -> Iterator[Item]:
        """Yields the report's rows about topics, one for each tenant or namespace, topic and principal."""
        # A lift without a topic is explained if the same reader's lifts with a topic span its time. Otherwise
        # it may concern any topic that this reader has read.
        unnamed: dict[tuple[str, str], list[str]] = {}
        for (realm, who, rule, named), (first, last) in sorted(self._lifts.items()):
            known = self._lifts.get(_Lift(realm, who, rule, names_topic=True), ["", ""])
            slack = 2 * COUNT_SECONDS
            if not named and not shift_time(known[0], -slack) <= first <= last <= shift_time(known[1], slack):
                unnamed.setdefault((realm, who), []).append(rule)
        for (realm, topic, who), use in sorted(self._topics.items()):
            doubtful = unnamed.get((realm, who), []) if use.read else []
            doubt = use.note
            if (realm, topic, who) in self._estimated:
                doubt = f"{_ESTIMATED}, whose uses may all lie outside" if use.note else _ESTIMATED
            notes = [self._topic_notes.get((realm, topic)), doubt]
            yield {
                "namespace": realm,
                "topic": topic,
                "principal": who,
                **asdict(use),
                # A count is dated after its requests, which must not move a use of the period beyond its end.
                "until": use.until if use.note else min(use.until, self.until),
                "unmasked": sorted(use.unmasked),
                "maybe_unmasked": [rule for rule in doubtful if rule not in use.unmasked],
                "note": "; ".join(filter(None, notes)),
            }


def _realm_of(event: TrailEvent) -> str:
    """Returns "" for the root, or else `TENANT` or `TENANT/NAMESPACE`."""
    return f"{event.tenant}/{event.namespace}" if event.namespace else event.tenant or ""


def _acl_text(resource: str, details: Item) -> str:
    """Writes the ACL of an `acl_change` event in the form in which decisions name their rule."""
    kind, _, name = ("cluster:kafka-cluster" if resource == "cluster" else resource).partition(":")
    what = f"{details.get('permission')} {details.get('operation')}".upper()
    pattern = "prefixed " if details.get("pattern") == "prefixed" else ""
    whom = f"for {details.get('rule_principal')} from {details.get('host')}"
    return f"{what} on {kind.upper().replace('-', '_')} {pattern}{name!r} {whom}"
