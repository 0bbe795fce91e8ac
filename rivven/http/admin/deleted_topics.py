"""Routes that list, restore and purge the deleted topics that are in their grace period (ADR 0031)."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from itertools import product
from uuid import UUID

from pydantic import BaseModel, Field

from rivven.api.names import filtered
from rivven.api.rules import Filter, Reach
from rivven.cluster.metadata.catching_up import CatchUp
from rivven.cluster.metadata.commands import PurgeTopic, RestoreTopic
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.cluster.metadata.topics import KeptTopic, Topic, Topics
from rivven.core.actions import WordError
from rivven.core.turns import this_turn
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.authz import explainer_for
from rivven.http.admin.pages import Listing, PageQuery, page
from rivven.http.admin.problems import not_found
from rivven.http.admin.routes import AdminRequest, Input, Route
from rivven.rights.authorizer import Action, Verdict
from rivven.rights.explain import Explainer
from rivven.types import WILDCARD, Operation, ResourceType

CATCH_UP_SECONDS = 5.0

_TOPIC = ResourceType.TOPIC
_CHANGES = (Operation.WRITE, Operation.DELETE, Operation.ALTER, Operation.ALTER_CONFIGS)


class DeletedTopic(BaseModel):
    """Times are milliseconds since 1970."""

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


class RestoredTopic(BaseModel):
    topic: str
    id: UUID
    partitions: int


class PurgeRequest(Input):
    id: UUID | None = Field(default=None, description="Which topic of this name; null is all of them.")


class PurgedTopics(BaseModel):
    ids: list[UUID]


class DeletedTopicRoutes:
    def __init__(self, metadata: MetadataService, explainer: Explainer) -> None:
        self._metadata = metadata
        self._explainer = explainer
        self._news = CatchUp(metadata)

    async def listing(self, call: AdminRequest) -> Listing[DeletedTopic]:
        await self._catch_up()
        own = list(self._metadata.image.of(Topics).kept_in(call.prefix).values())
        visible = filtered(call.access, Operation.DESCRIBE, _TOPIC, own, lambda topic: topic.known_as)

        def shown(topic: Topic) -> DeletedTopic:
            kept = _kept(topic)
            return DeletedTopic(
                topic=call.local(kept.name),
                id=topic.topic_id,
                partitions=topic.partitions,
                deleted_ms=kept.deleted_ms,
                until_ms=kept.until_ms,
            )

        def key(topic: Topic) -> str:
            return f"{call.local(topic.known_as)} {_kept(topic).deleted_ms:015}"

        return page(await this_turn().through(visible), key, shown, call.query)

    async def restore(self, call: AdminRequest) -> RestoredTopic:
        old, new = call.stored(call.path["topic"]), call.stored(call.body.name or call.path["topic"])
        for name in dict.fromkeys((old, new)):
            call.require(Operation.READ, _TOPIC, name)
            _require_as_kafka(call, Operation.CREATE, name)
        topic = (await self._named(call))[-1]
        if new != old:
            _check_caller_gains_nothing(call, old, new)
            await this_turn().through(self._check_rights(call, call.local(old), call.local(new)))
        await self._metadata.submit(RestoreTopic(topic.topic_id, _kept(topic).deleted_ms, new))
        call.outcome = {"topic_id": str(topic.topic_id)}
        return RestoredTopic(topic=call.local(new), id=topic.topic_id, partitions=topic.partitions)

    async def purge(self, call: AdminRequest) -> PurgedTopics:
        _require_as_kafka(call, Operation.DELETE, call.stored(call.path["topic"]))
        if not self._metadata.broker_values["delete.topic.enable"]:
            raise RivvenError("topic deletion is disabled", ErrorCode.POLICY_VIOLATION)
        found = await self._named(call)
        for topic in found:
            await call.submit(self._metadata, PurgeTopic(topic.topic_id, _kept(topic).deleted_ms))
        call.outcome = {"topic_ids": [str(topic.topic_id) for topic in found]}
        return PurgedTopics(ids=[topic.topic_id for topic in found])

    async def _catch_up(self) -> None:
        """Try to update this node's metadata, as another node may have just handled the deletion."""
        with suppress(RivvenError, TimeoutError):
            await self._news.wait(CATCH_UP_SECONDS)

    async def _named(self, call: AdminRequest) -> list[Topic]:
        """The kept topics that a request means, in the order of their deletion."""
        await self._catch_up()
        name = call.stored(call.path["topic"])
        found = [
            topic
            for deleted_ms, topic in self._metadata.image.formerly(name)
            if topic.kept and (topic.kept.name, topic.kept.deleted_ms) == (name, deleted_ms)
            if call.body.id in (None, topic.topic_id)
        ]
        if not found:
            raise not_found(f"no such deleted topic is kept under the name {call.path['topic']}")
        return found

    def _check_rights(self, call: AdminRequest, old: str, new: str) -> Generator[None, None, None]:
        """Refuse a new topic name that would add a reader or lift a denial. Errors name no principal."""
        explainer = explainer_for(call, self._explainer)
        if explainer.unlisted():
            reason = "an authorizer cannot list its rules, so nobody knows who could read a new name"
            raise RivvenError(f"{reason}; restore the topic under its own", ErrorCode.POLICY_VIOLATION)
        image = self._metadata.image if call.realm is None else call.realm.metadata.image
        hosts = {rule.host for rule in image.acls[1] if rule.resource_type is _TOPIC} - {WILDCARD}
        questions = product(explainer.candidates(), ("", *hosts), (Operation.READ, *_CHANGES))
        for member, host, operation in questions:
            try:
                before = explainer.holds(member, Action(operation, _TOPIC, old), host)
                after = explainer.holds(member, Action(operation, _TOPIC, new), host)
            except WordError:
                continue  # A rule may name a principal that no session can have.
            # A denial must hold too, because its members may be allowed through another group.
            lifted = before.verdict is Verdict.DENY and after.verdict is not Verdict.DENY
            if lifted or (operation is Operation.READ and after.allowed and not before.allowed):
                raise RivvenError(
                    f"{new} is open to somebody who may not read {old}, or lacks a rule that denies"
                    " reading or changing it; give it the same ACLs first",
                    ErrorCode.POLICY_VIOLATION,
                )
            yield


def _check_caller_gains_nothing(call: AdminRequest, old: str, new: str) -> None:
    """Refuse a new name under which the caller could change or purge a topic that it could only read."""
    for operation in _CHANGES:
        if call.access.sees(operation, _TOPIC, new):
            if operation is Operation.DELETE:
                _require_as_kafka(call, operation, old)
            else:
                call.require(operation, _TOPIC, old)


def _require_as_kafka(call: AdminRequest, operation: Operation, topic: str) -> None:
    """Require a permission on the topic or on the cluster, as CreateTopics and DeleteTopics do."""
    if not call.access.probe_cluster(operation) or call.access.vetoed(operation, _TOPIC, topic):
        call.require(operation, _TOPIC, topic)


def _kept(topic: Topic) -> KeptTopic:
    assert topic.kept is not None
    return topic.kept


def routes(metadata: MetadataService, explainer: Explainer) -> list[Route]:
    on = DeletedTopicRoutes(metadata, explainer)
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
            "Bring a deleted topic back with its records, settings and group offsets",
            RestoredTopic,
            RestoreRequest,
            audited="topic_create",
            target="topic:{topic}",
            facts=lambda call: {"operation": "restore", "name": call.body.name or call.path["topic"]},
            in_realms=True,
        ),
        Route(
            "POST",
            "/v1/deleted-topics/{topic}/purge",
            Reach.DATA,
            Filter("delete on the cluster, or on the topic"),
            on.purge,
            "End the grace period of the deleted topics of this name",
            PurgedTopics,
            PurgeRequest,
            audited="topic_delete",
            target="topic:{topic}",
            facts=lambda _call: {"operation": "purge"},
            in_realms=True,
            rehearses=True,
        ),
    ]
