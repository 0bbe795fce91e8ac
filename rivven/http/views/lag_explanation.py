"""Explains a consumer group's lag, for the Admin API and the console.

The rows come from Kafka requests in the caller's name. The coordinator, the partitions' leaders and the nodes
that have denied or throttled the group's clients add their evidence, of which the caller gets only what
another request would show to it:

| evidence                                 | needs                                                       |
|------------------------------------------|-------------------------------------------------------------|
| commits, rebalances, times of records    | Describe on the group, and on the topic                     |
| the id of an open transaction            | Describe on that id                                         |
| denials                                  | Describe on the cluster, or to be the denied user           |
| throttles                                | DescribeConfigs on the cluster, or to be the throttled user |
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, get_args

from rivven.api.access_denials import KEPT_SECONDS, Denial
from rivven.api.name_filters import visible_names
from rivven.audit.events import principal_text
from rivven.cluster.questions import Question
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import RivvenError
from rivven.groups.lag_evidence import GroupEvidence, Position
from rivven.groups.rebalance_history import REBALANCES_KEPT
from rivven.http.admin.access.access_denials import (
    DenialInfo,
    DenialRoutes,
    DenialsQuery,
)
from rivven.http.admin.routes import AdminRequest
from rivven.http.admin.services import AdminServices
from rivven.http.relay.in_process_client import InProcessClient
from rivven.http.relay.lag_questions import ASK_SECONDS, FindWaitingRecords, InspectGroup, ListThrottles
from rivven.http.views.consumers import Consumers, SeenMember
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rights.explain import Explainer
from rivven.rights.quotas import REQUESTS
from rivven.text import hide_secrets, shell_word
from rivven.types import CLUSTER_NAME, Operation, PartitionByName, Principal, ResourceType
from rivven_shared.lag_causes import Cause, CauseKind, GroupTimes, PartitionLag, find_causes

SEARCHED_PARTITIONS_MAX: Final = 1_000
"""Limit (Consumer groups): partitions of a group whose seconds behind are looked up. Refusal: those with a
smaller lag show none.
"""

CAUSES_OF_A_KIND: Final = 5
REPEATED_REBALANCES: Final = 3
REBALANCE_MINUTES: Final = 20
"""Long enough for three members to exceed the default `max.poll.interval.ms` one after the other."""

RECENT_MS: Final = 360_000
"""How long ago the last rebalance, or the denial of a client that is new to the group, may have been."""


@dataclass(slots=True)
class LagReport:
    """A group's partitions in order, the causes of its lag, and what could not be checked."""

    partitions: list[PartitionLag]
    members: list[SeenMember] | None
    causes: list[Cause]
    unchecked: list[str]


class LagExplanation:
    """Explains one group's lag to a caller who may describe the group. `group` is its entry of ListGroups,
    or None: a group whose consumers were all denied has never come to exist.
    """

    def __init__(
        self,
        kafka: InProcessClient,
        services: AdminServices,
        explainer: Explainer,
        call: AdminRequest,
        name: str,
        group: Any,
    ) -> None:
        self._services, self._explainer, self._call = services, explainer, call
        self._name, self._group = name, group
        self._kafka, self._consumers = kafka, Consumers(kafka)
        self._silent: set[int] = set()
        self._unchecked: list[str] = []

    async def explain(self) -> LagReport:
        call, name, consumers = self._call, self._name, self._consumers
        coordinator = consumers.coordinator(call, name)
        evidence = (await self._ask(InspectGroup(call.stored(name)), [coordinator])).get(coordinator)
        members = (await consumers.members(call, {name: self._group})).get(name) if self._group else None
        partitions = await self._list_partitions(members, evidence) if self._group else []
        lagging = [each for each in partitions if each.lag]
        searches = self._add_waiting_records(lagging), self._explain_denials(partitions, evidence)
        _, causes, throttles = await asyncio.gather(*searches, self._explain_throttles(lagging, evidence))
        if evidence is not None and any(each.has_waiting_records for each in lagging):
            causes += _explain_rebalances(evidence.rebalance_ages_ms) + throttles
        times = None if evidence is None else GroupTimes(call.now_ms, evidence.rebalanced_at_ms)
        has_members = self._group is not None and self._group.group_state != "Empty"
        unread = await self._find_unread_topics(partitions, evidence)
        causes += find_causes(partitions, times, has_members=has_members, unread=unread)
        causes.sort(key=lambda cause: get_args(CauseKind).index(cause.kind))
        if self._silent:
            nodes = ", ".join(map(str, sorted(self._silent)))
            self._unchecked.append(f"Times and causes may be missing: node {nodes} does not answer.")
        return LagReport(partitions, members, causes, sorted(self._unchecked))

    # -- the rows --------------------------------------------------------------------------------------------

    async def _list_partitions(
        self, members: list[SeenMember] | None, evidence: GroupEvidence | None
    ) -> list[PartitionLag]:
        call, consumers, turn = self._call, self._consumers, current_time_slice()
        owners = {at: each.id async for (each,) in turn.slices(members or (), 1) for at in each.partitions}
        topics = {topic for topic, _ in owners}
        # Whoever is refused the members must not learn their topics either.
        if evidence is not None and members is not None:
            topics.update((await self._find_visible_topics(evidence.assigned)).values())
        offsets = await consumers.positions_of(call, self._name, self._group)
        await consumers.add_uncommitted(call, self._group, offsets, topics)
        starts, ends = await consumers.bounds(call, offsets)
        commits = evidence.commits if evidence else ()
        times = {(each.topic, each.partition): each.at_ms async for each in iterate_with_pauses(commits)}
        return [
            PartitionLag(
                *at,
                committed=offsets[at],
                start=starts.get(at),
                end=ends.get(at),
                member=owners.get(at),
                committed_at_ms=times.get((call.stored_topic(at[0]), at[1])),
            )
            async for at in iterate_with_pauses(sorted(offsets))
        ]

    async def _find_unread_topics(
        self, partitions: list[PartitionLag], evidence: GroupEvidence | None
    ) -> set[str]:
        """Returns the topics that no member subscribes to or is assigned. A rebalance may change those."""
        if evidence is None or self._group is None or self._group.group_state != "Stable":
            return set()
        read = {*evidence.subscribed, *evidence.assigned}
        topics = {each.topic for each in partitions}
        return {topic for topic in topics if self._call.stored_topic(topic) not in read}

    async def _find_visible_topics(self, stored: Iterable[str]) -> dict[str, str]:
        """Returns the caller's names of those topics that it may describe, by their stored names."""
        call, names = self._call, self._call.translation
        known = stored if names is None else filter(names.knows, stored)
        visible = await visible_names(call.access, Operation.DESCRIBE, ResourceType.TOPIC, known)
        return {topic: topic if names is None else names.local_topic(topic) for topic in visible}

    async def _add_waiting_records(self, lagging: list[PartitionLag]) -> None:
        """Asks the leaders for the first waiting records, and names the transactions that hold them back."""
        call, topics = self._call, self._kafka.metadata.image.topics
        largest = heapq.nlargest(SEARCHED_PARTITIONS_MAX, lagging, key=lambda each: each.lag or 0)
        rows = {
            (each.topic, each.partition): each for each in largest if call.stored_topic(each.topic) in topics
        }
        blocked: dict[int, list[PartitionLag]] = {}

        async def ask_leader(node: int, led: list[PartitionByName]) -> None:
            positions = [
                Position(topics[call.stored_topic(topic)].topic_id, index, rows[topic, index].position)
                for topic, index in led
            ]
            answers = await self._ask(FindWaitingRecords(positions), [node])
            for at, found in zip(led, answers.get(node, ()), strict=False):
                if found is None:
                    continue
                row = rows[at]
                row.next_offset, row.next_at_ms, row.stable_end = found.offset, found.at_ms, found.stable_end
                if found.producer_id is not None and row.is_behind_open_transaction:
                    blocked.setdefault(found.producer_id, []).append(row)

        leaders = await self._kafka.by_leader(call, rows)
        await asyncio.gather(*(ask_leader(node, led) for node, led in leaders.items() if node >= 0))
        if blocked:
            await asyncio.gather(
                *(self._name_transactions(node, blocked) for node in self._answering_nodes())
            )
        if unknown := sum(each.next_offset is None for each in lagging):
            self._unchecked.append(f"The first waiting record is unknown in {unknown:,} of the partitions.")

    async def _name_transactions(self, node: int, blocked: Mapping[int, list[PartitionLag]]) -> None:
        """Adds the transactional ids of these producers, if the caller may describe them."""
        request = m.ListTransactionsRequest(producer_id_filters=list(blocked))
        with suppress(RivvenError, TimeoutError):
            async with asyncio.timeout(ASK_SECONDS):
                response = await self._kafka.send(self._call, ApiKey.LIST_TRANSACTIONS, request, node)
            for transaction in response.transaction_states:
                for row in blocked.get(transaction.producer_id, ()):
                    row.transactional_id = transaction.transactional_id

    # -- denials and quotas ----------------------------------------------------------------------------------

    async def _explain_denials(
        self, partitions: list[PartitionLag], evidence: GroupEvidence | None
    ) -> list[Cause]:
        """Returns the denials of the group's users that the rules would repeat today."""
        if evidence is None:
            return []
        call = self._call
        is_suspect = not partitions or any(each.lag for each in partitions)
        if is_suspect and not call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
            self._unchecked.append(
                "Denials of other users are not shown: that needs Describe on the cluster."
            )
        stored = {*evidence.subscribed, *evidence.assigned, *(each.topic for each in evidence.commits)}
        topics = set(map(strip_namespace_prefix, await self._find_visible_topics(stored)))
        users = _find_users(evidence)
        last_commits: dict[tuple[str, str | None], int] = {}
        async for commit in iterate_with_pauses(evidence.commits):
            for key in (commit.principal, strip_namespace_prefix(commit.topic)), (commit.principal, None):
                last_commits[key] = max(last_commits.get(key, 0), commit.at_ms)

        def concerns_group(denial: Denial) -> bool:
            is_on_group = (denial.resource_type, denial.name) == (ResourceType.GROUP, self._name)
            is_on_topic = denial.resource_type is ResourceType.TOPIC and denial.name in topics
            if denial.operation not in (Operation.READ, Operation.DESCRIBE) or not (
                is_on_group or is_on_topic
            ):
                return False
            user = f"{call.prefix}{denial.subject.principal}"
            if user in users:
                # A later commit shows that the denied client was another one, such as a narrower token.
                return denial.last_at_ms >= last_commits.get((user, None if is_on_group else denial.name), 0)
            is_recent = call.now_ms - denial.last_at_ms < RECENT_MS
            return is_on_group and is_recent and is_suspect and not evidence.members

        found = await DenialRoutes(self._services, self._explainer).find(
            call, DenialsQuery(seconds=KEPT_SECONDS), [self._name, *topics], concerns_group
        )
        self._silent.update(found.silent_nodes)
        denials = [each for each in found.items if each.state != "allowed"]
        # The permission to consume includes that to describe, so one revocation is one cause.
        unread = {(each.principal, each.resource) for each in denials if each.action == "consume"}
        causes = (
            _describe_denial(each)
            for each in denials
            if each.action == "consume" or (each.principal, each.resource) not in unread
        )
        return self._first_few(list(dict.fromkeys(causes)), "denials")

    def _first_few(self, causes: list[Cause], kind: str) -> list[Cause]:
        if len(causes) > CAUSES_OF_A_KIND:
            self._unchecked.append(f"Only {CAUSES_OF_A_KIND} of {len(causes):,} {kind} are listed.")
        return causes[:CAUSES_OF_A_KIND]

    async def _explain_throttles(
        self, lagging: list[PartitionLag], evidence: GroupEvidence | None
    ) -> list[Cause]:
        if evidence is None or not lagging:
            return []
        call, users = self._call, _find_users(evidence)
        if not call.access.sees(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME):
            self._unchecked.append(
                "Quotas of other users are not shown: that needs DescribeConfigs on the cluster."
            )
            users &= {f"{call.prefix}{call.subject.principal}"}
        if not users:
            return []
        topics = {call.stored_topic(each.topic) for each in lagging}
        question = ListThrottles(call.prefix, sorted(users), sorted(topics))
        # A consumer may fetch from a follower, so not only the leaders are asked.
        answers = await self._ask(question, self._answering_nodes())
        members = set(evidence.members)
        found = {
            (throttle.principal.removeprefix(call.prefix), throttle.quota)
            for answer in answers.values()
            for throttle in answer
            if not members or (throttle.principal, throttle.client_id) in members
        }
        causes = [_describe_throttle(Principal.parse(user), quota) for user, quota in sorted(found)]
        return self._first_few(causes, "exceeded quotas")

    # -- other nodes -----------------------------------------------------------------------------------------

    def _answering_nodes(self) -> list[int]:
        return [node for node in self._services.questions.all_nodes() if node not in self._silent]

    async def _ask[Answer](self, question: Question[Answer], nodes: list[int]) -> dict[int, Answer]:
        """Returns the nodes' answers, and notes which have given none."""
        replies = await self._services.questions.ask_all(question, nodes)
        self._silent.update(replies.missing)
        return replies.answers


def _find_users(evidence: GroupEvidence) -> set[str]:
    """Returns the principals of a group's members or, if it has none, of its last commits."""
    return {user for user, _ in evidence.members} or {commit.principal for commit in evidence.commits}


def _explain_rebalances(ages_ms: list[int]) -> list[Cause]:
    recent = [age for age in ages_ms if age < REBALANCE_MINUTES * 60_000]
    if len(recent) < REPEATED_REBALANCES or min(recent) >= RECENT_MS:
        return []
    count = f"at least {REBALANCES_KEPT}" if len(recent) == REBALANCES_KEPT else str(len(recent))
    return [
        Cause(
            "rebalances",
            f"The group has rebalanced {count} times in the last {REBALANCE_MINUTES} minutes.",
            "Check whether its consumers restart, or take longer than max.poll.interval.ms between polls.",
        )
    ]


def _describe_denial(denial: DenialInfo) -> Cause:
    user = shell_word(denial.principal)
    return Cause(
        "denial",
        f"{user} was denied {denial.action} on {shell_word(denial.resource)}, and still is.",
        "Grant the permission, or remove the rule that denies it. This command shows how:",
        f"rivven authz denials {user} --since 1d",
    )


def _describe_throttle(principal: Principal, quota: str) -> Cause:
    user = shell_word(hide_secrets(principal_text(principal)))
    if not quota:
        text = f"A quota of the tenant or namespace delays the fetches of {user}."
        return Cause("quota", text, "Have that quota raised, or reduce the load of the other clients.")
    if quota == REQUESTS:
        text = f"The broker's limit on the rate of requests delays the fetches of {user}."
        return Cause("quota", text, "Raise fetch.min.bytes in the consumer, or rate_limiting in the broker.")
    text = f"The quota {quota} delays the fetches of {user}."
    return Cause("quota", text, "Raise the quota, or reduce the load that shares it.", "rivven quota list")
