"""Routes that list, restore and purge the deleted topics that are in their grace period (ADR 0031)."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from itertools import product
from uuid import UUID

from pydantic import BaseModel, Field

from rivven.api.name_authorization import filter_with_pauses
from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.commands import PurgeTopic, RestoreTopic
from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.cluster.metadata.topic_state import SoftDeletion, Topic
from rivven.cluster.metadata.topics import Topics
from rivven.core.permission_actions import WordError
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.access.authz import explainer_for_realm
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route, forbidden_problem
from rivven.http.admin.services import AdminServices
from rivven.rights import cluster_right_shortcuts
from rivven.rights.authorizer import Action, Verdict
from rivven.rights.explain import ANY_ADDRESS, Explainer
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, WILDCARD, Operation, ResourceType
from rivven_shared.names.hosts import sample_addresses

CATCH_UP_SECONDS = 5.0

GAINS_MAX = 1_000
"""The most principals that a restore's response lists as gaining access to the topic."""

_TOPIC = ResourceType.TOPIC
_CHANGES = (Operation.WRITE, Operation.DELETE, Operation.ALTER, Operation.ALTER_CONFIGS)
_NOT_NOTED = (
    "who could read the topic at its deletion was not noted before the upgrade, so only today's permissions"
    " were checked"
)


class DeletedTopic(BaseModel):
    """A deleted topic that can still be restored. Times are milliseconds since 1970."""

    topic: str
    id: UUID
    partitions: int
    deleted_ms: int
    until_ms: int = Field(description="The end of its grace period.")


class RestoreRequest(Input):
    id: UUID | None = Field(
        default=None, description="Which topic of this name; null is the one deleted last."
    )
    name: str | None = Field(
        default=None,
        pattern=f"^[a-zA-Z0-9._-]{{1,{NAME_CHARACTERS_MAX}}}$",
        description="Its new name. Null keeps the old one.",
    )
    allow_new_readers: bool = Field(
        default=False, description="Restore it although somebody gains access. Only for administrators."
    )


class GainedAccess(BaseModel):
    principal: str = Field(description="user:, group:, token: or bridge: and a name, or else `unknown`.")
    gain: str


class RestoredTopic(BaseModel):
    topic: str
    id: UUID
    partitions: int
    gains: list[GainedAccess] = Field(description="Who gains access. Names need Describe on the cluster.")
    dropped_rules: list[str] = Field(description="The data rules that no longer apply to it.")
    warnings: list[str]
    refusal: str | None = Field(description="In a dry run: why the restore would be refused.")


class PurgeRequest(Input):
    id: UUID | None = Field(default=None, description="Which topic of this name; null is all of them.")


class PurgedTopics(BaseModel):
    ids: list[UUID]


class DeletedTopicRoutes:
    def __init__(self, services: AdminServices, explainer: Explainer) -> None:
        self._services = services
        self._metadata = metadata = services.metadata
        self._explainer = explainer
        self._news = CatchUp(metadata)

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[DeletedTopic]:
        await self._catch_up()
        own = list(self._metadata.image.of(Topics).soft_deleted_in(call.prefix).values())
        visible = filter_with_pauses(
            call.access, Operation.DESCRIBE, _TOPIC, own, lambda topic: topic.original_name
        )

        def shown(topic: Topic) -> DeletedTopic:
            deletion = _soft_deletion_of(topic)
            return DeletedTopic(
                topic=call.local(deletion.name),
                id=topic.topic_id,
                partitions=topic.partitions,
                deleted_ms=deletion.deleted_ms,
                until_ms=deletion.until_ms,
            )

        def key(topic: Topic) -> str:
            return f"{call.local(topic.original_name)} {_soft_deletion_of(topic).deleted_ms:015}"

        return page(await current_time_slice().through(visible), key, shown, call.query)

    async def restore(self, call: AdminRequest[RestoreRequest]) -> RestoredTopic:
        old, new = call.stored(call.path["topic"]), call.stored(call.body.name or call.path["topic"])
        for name in dict.fromkeys((old, new)):
            call.require(Operation.READ, _TOPIC, name)
            call.require_with_shortcut(cluster_right_shortcuts.CREATE_TOPIC, name)
        if call.body.allow_new_readers:
            _require_administrator(call)
        topic = (await self._requested_topics(call))[-1]
        deletion = _soft_deletion_of(topic)
        if new != old:
            _check_caller_gains_nothing(call, old, new)
        if new in self._metadata.image.topics:
            raise RivvenError(
                f"another topic named {call.local(new)} exists; restore the deleted one under a new name",
                ErrorCode.TOPIC_ALREADY_EXISTS,
            )
        gains, dropped = await current_time_slice().through(self._restore_consequences(call, deletion, new))
        shown, refusal = _gained_access_info(call, gains), None
        try:
            if gains and not call.body.allow_new_readers:
                raise _widened_access_error(shown, call.local(old), call.local(new))
            await call.submit(self._metadata, RestoreTopic(topic.topic_id, deletion.deleted_ms, new))
        except RivvenError as error:
            if not call.dry_run or error.code is not ErrorCode.POLICY_VIOLATION:
                raise
            refusal = error.message
        call.outcome = {"topic_id": str(topic.topic_id), **({"new_readers": len(gains)} if gains else {})}
        return RestoredTopic(
            topic=call.local(new),
            id=topic.topic_id,
            partitions=topic.partitions,
            gains=shown,
            dropped_rules=dropped,
            warnings=[] if deletion.readers else [_NOT_NOTED],
            refusal=refusal,
        )

    def _restore_consequences(
        self, call: AdminRequest, deletion: SoftDeletion, new: str
    ) -> Generator[None, None, tuple[dict[str, str], list[str]]]:
        """Returns who gains access by restoring a topic under the name `new`, and which data rules stop
        applying.
        """
        from rivven.api.deleted_topic_readers import (  # Only a restore needs this.
            UNKNOWN,
            ReaderSurvey,
            unpack_readers_note,
        )

        s, image = self._services, self._metadata.image
        survey = ReaderSurvey(image, (s.chain, s.roles, s.authentication.users), call.realm, call.now_ms)
        gains: dict[str, str] = {}
        rules = {rule.name for rule in image.own_rules_covering(deletion.name)}
        if new != deletion.name:
            gains |= yield from self._lifted_denials(call, call.local(deletion.name), call.local(new))
            gains |= yield from survey.gained_access((yield from survey.note(deletion.name)), new)
            if explainer_for_realm(call, self._explainer).unlisted():
                gains[UNKNOWN] = "an authorizer cannot list its rules, so anybody might read a new name"
        if deletion.readers:
            then = unpack_readers_note(deletion.readers)
            gains |= yield from survey.gained_access(then, new)
            rules.update(then.rules)
        return gains, sorted(rules - {rule.name for rule in image.own_rules_covering(new)})

    async def purge(self, call: AdminRequest[PurgeRequest]) -> PurgedTopics:
        call.require_with_shortcut(cluster_right_shortcuts.DELETE_TOPIC, call.stored(call.path["topic"]))
        if not self._metadata.broker_values["delete.topic.enable"]:
            raise RivvenError("topic deletion is disabled", ErrorCode.POLICY_VIOLATION)
        found = await self._requested_topics(call)
        await self._services.forget_copies({topic.topic_id for topic in found})
        for topic in found:
            await call.submit(self._metadata, PurgeTopic(topic.topic_id, _soft_deletion_of(topic).deleted_ms))
        call.outcome = {"topic_ids": [str(topic.topic_id) for topic in found]}
        return PurgedTopics(ids=[topic.topic_id for topic in found])

    async def _catch_up(self) -> None:
        """Try to update this node's metadata, as another node may have just handled the deletion."""
        with suppress(RivvenError, TimeoutError):
            await self._news.wait(CATCH_UP_SECONDS)

    async def _requested_topics(self, call: AdminRequest[RestoreRequest | PurgeRequest]) -> list[Topic]:
        """Returns the deleted, still restorable topics that a request names, in the order of deletion."""
        await self._catch_up()
        name = call.stored(call.path["topic"])
        found = [
            topic
            for deleted_ms, topic in self._metadata.image.deleted_under(name)
            if topic.kept and (topic.kept.name, topic.kept.deleted_ms) == (name, deleted_ms)
            if call.body.id in (None, topic.topic_id)
        ]
        if not found:
            reason = f"no such deleted topic is kept under the name {call.path['topic']}"
            if not self._metadata.static_broker_values["delete.topic.grace.ms"]:
                reason += "; this broker keeps no deleted topics, because delete.topic.grace.ms is 0"
            raise not_found(reason)
        return found

    def _lifted_denials(
        self, call: AdminRequest, old: str, new: str
    ) -> Generator[None, None, dict[str, str]]:
        """The principals that are denied reading or changing the old name, but not the new one."""
        explainer, found = explainer_for_realm(call, self._explainer), {}
        image = self._metadata.image if call.realm is None else call.realm.metadata.image
        hosts = {rule.host for rule in image.acls[1] if rule.resource_type is _TOPIC} - {WILDCARD}
        addresses = sample_addresses(hosts, ANY_ADDRESS).values()
        questions = product(explainer.candidates(), addresses, (Operation.READ, *_CHANGES))
        for member, host, operation in questions:
            try:
                before = explainer.holds(member, Action(operation, _TOPIC, old), host)
                after = explainer.holds(member, Action(operation, _TOPIC, new), host)
            except WordError:
                continue  # A rule may name a principal that no session can have.
            # A denial must hold too, because its members may be allowed through another group.
            if before.verdict is Verdict.DENY and after.verdict is not Verdict.DENY:
                found[member] = f"is no longer denied {operation.name}"
            yield
        return found


def _require_administrator(call: AdminRequest) -> None:
    call.require(Operation.ALTER, ResourceType.CLUSTER)
    if call.realm is not None:
        of_tenant = Access(call.subject, call.realm.tenant.chain)
        if not of_tenant.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
            raise forbidden_problem()


def _gained_access_info(call: AdminRequest, gains: dict[str, str]) -> list[GainedAccess]:
    """List who gains access by a restore.

    Other users are named only to a caller with Describe on the cluster.
    """
    if gains and not call.access.sees(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
        own = f"user:{call.subject.principal.name}"
        others = {"unknown": "somebody else gains access"} if gains.keys() - {own} else {}
        gains = ({own: gains[own]} if own in gains else {}) | others
    return [GainedAccess(principal=member, gain=gains[member]) for member in sorted(gains)[:GAINS_MAX]]


def _widened_access_error(gains: list[GainedAccess], old: str, new: str) -> RivvenError:
    first, more = gains[0], ", and others" if len(gains) > 1 else ""
    remedy = "put the permissions back as they were" if new == old else f"give {new} the same ACLs and scopes"
    return RivvenError(
        f"the restore would widen access to {old} ({first.principal}: {first.gain}{more}); {remedy}, or"
        " have an administrator restore it with --allow-new-readers",
        ErrorCode.POLICY_VIOLATION,
    )


def _check_caller_gains_nothing(call: AdminRequest, old: str, new: str) -> None:
    """Refuse a new name under which the caller could change or purge a topic that it could only read."""
    for operation in _CHANGES:
        if operation is Operation.DELETE:
            if call.access.sees_with(cluster_right_shortcuts.DELETE_TOPIC, new):
                call.require_with_shortcut(cluster_right_shortcuts.DELETE_TOPIC, old)
        elif call.access.sees(operation, _TOPIC, new):
            call.require(operation, _TOPIC, old)


def _soft_deletion_of(topic: Topic) -> SoftDeletion:
    assert topic.kept is not None
    return topic.kept


def routes(services: AdminServices, explainer: Explainer) -> list[AnyRoute]:
    on = DeletedTopicRoutes(services, explainer)
    return [
        Route(
            "GET",
            "/v1/deleted-topics",
            Reach.DATA,
            Filter("describe on each topic that is listed"),
            on.listing,
            "The deleted topics that can be restored",
            Listing[DeletedTopic],
            query=PageQuery,
            in_realms=True,
        ),
        Route(
            "POST",
            "/v1/deleted-topics/{topic}/restore",
            Reach.DATA,
            Filter("create and read on the topic, under its old name and its new one"),
            on.restore,
            "Restore a deleted topic with its records, settings and group offsets",
            RestoredTopic,
            RestoreRequest,
            audited="topic_create",
            target="topic:{topic}",
            facts=lambda call: {
                "operation": "restore",
                "name": call.body.name or call.path["topic"],
                **call.outcome,
            },
            in_realms=True,
            has_dry_run=True,
            dry_run_answers=True,
        ),
        Route(
            "POST",
            "/v1/deleted-topics/{topic}/purge",
            Reach.DATA,
            Filter("delete on the cluster, or on the topic"),
            on.purge,
            "Permanently remove the deleted topics of this name",
            PurgedTopics,
            PurgeRequest,
            audited="topic_delete",
            target="topic:{topic}",
            facts=lambda call: {"operation": "purge", **call.outcome},
            in_realms=True,
            has_dry_run=True,
        ),
    ]
