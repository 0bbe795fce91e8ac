"""The Admin API's routes for bridges. No response or audit event holds a source's connection properties."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

from msgspec import to_builtins
from msgspec.structs import replace
from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import Fact
from rivven.cluster.metadata.mirrors.bridges import (
    BRIDGE_PATTERNS_MAX,
    WHOLE_TOPIC,
    Bridge,
    BridgeAuthor,
    Bridges,
    BridgeState,
    DeleteBridge,
    MoveBridge,
    ends_mirror,
)
from rivven.cluster.metadata.service import MetadataService
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.features.bridges.service import BridgeService

_Patterns = Annotated[list[str], Field(max_length=BRIDGE_PATTERNS_MAX)]
_Label = Annotated[str, Field(max_length=256)]
_STOPS_AUDITED = 100
_LETTERS_AUDITED = 100
_ENDED = "these mirrors end here for good, unless their topics were only hidden from the bridge's login"
_PROPERTIES = "How to reach the source and log in, in librdkafka's names. Files are given by their content."


class BridgeRequest(Input):
    name: str
    properties: dict[str, str] = Field(description=_PROPERTIES, repr=False)
    topics: _Patterns = Field(description="Names at the source; `*` stands for any characters.")
    groups: _Patterns = Field(default=[], description="The groups whose offsets are copied.")
    into: _Label = Field(default="", description="A namespace, as TENANT/NAME; by default the root.")
    source_region: _Label = Field(default="", description="Where the source lies.")
    target_region: _Label = Field(default="", description="If given, this cluster must lie there.")
    key_id: _Label = Field(default="", description="A name for the credentials. They must then use TLS.")
    validate_only: bool = Field(default=False, description="Try the source, and create nothing.")


class BridgeUpdate(Input):
    properties: dict[str, str] | None = Field(default=None, description=_PROPERTIES, repr=False)
    topics: _Patterns | None = Field(default=None, description="Topics that are mirrors stay mirrors.")
    groups: _Patterns | None = None
    key_id: _Label | None = Field(default=None, description="It changes only with `properties`.")
    validate_only: bool = False


class BridgeResumption(Input):
    accept_gaps: list[_Label] = Field(
        default=[],
        max_length=BRIDGE_PATTERNS_MAX,
        description="Patterns of topics whose stopped partitions go on although records are missing.",
    )


class SourceAccessRequest(Input):
    properties: dict[str, str] = Field(description=_PROPERTIES, repr=False)


class SourceAccessInfo(BaseModel):
    acls: list[dict[str, Any]] = Field(description="As in a file for `rivven apply`.")
    quotas: list[dict[str, Any]] = Field(description="As in a file for `rivven apply`.")
    warnings: list[str] = Field(description="What is left out, and why.")


class BridgePromotion(Input):
    force: bool = Field(default=False, description="Do not wait for the source, which may be gone.")


class PromotionQuery(Input):
    force: bool = Field(default=False, description="Ask about a forced promotion.")


class StatusQuery(Input):
    ask_source: bool = Field(
        default=True, description="Otherwise the lag and the losses are those that were last known."
    )


class BridgeInfo(BaseModel):
    name: str
    state: BridgeState
    since_ms: int = Field(description="When it got its state.")
    address: str = Field(description="The source's bootstrap servers.")
    source_cluster: str
    source_region: str
    target_region: str
    key_id: str
    into: str = Field(description="The namespace of the mirrors; empty for the root.")
    topics: list[str]
    groups: list[str]
    mirrors: list[str] = Field(description="The topics that it copies.")
    note: str = Field(description="Why a promotion was refused, or what to know after one.")


class LossInfo(BaseModel):
    kind: Literal["records", "topic", "group", "schema", "setting"]
    name: str = Field(description="The partition, topic, group or subject, or the source that is silent.")
    reason: str


class LossListInfo(BaseModel):
    losses: list[LossInfo] | None = Field(
        description="What a fail-over now would lose or leave behind, or what the promotion has."
        " Null if a promoted bridge has only its `note`."
    )
    loss_summary: list[str] = Field(description="The same list as one sentence for each reason.")


class PromotionEffectsInfo(LossListInfo):
    queue_warnings: list[str] = Field(description="What the promotion costs the source's share groups.")
    dead_letter_topics: dict[str, str] = Field(
        description="By share group, the topic to which its dead letters go with the caller's rights."
    )


class BridgePromotionInfo(PromotionEffectsInfo, BridgeInfo):
    """A bridge whose promotion has begun."""


class MirrorPartitionInfo(BaseModel):
    topic: str
    partition: int
    leader: int | None = Field(description="The node that copies it; null if none has answered.")
    end: int | None = Field(description="The high watermark here.")
    source_end: int | None
    lag: int | None
    stopped: bool = Field(description="It is not copied until the bridge is resumed.")
    problem: str
    gaps: list[str] = Field(description="What it lacks: accepted, or deleted at the source.")


class CopyEndInfo(BaseModel):
    topic: str
    partition: int
    offset: int | None = Field(
        description="The source's first offset whose record may be missing here; null if any may be."
    )


class BridgeStatusInfo(LossListInfo, BridgeInfo):
    lag: int | None = Field(description="Offsets that are still to be copied; null if that is unknown.")
    problem: str = Field(description="What is wrong with the source as a whole.")
    waiting: str = Field(description="What a promotion waits for.")
    partitions: list[MirrorPartitionInfo]
    copy_ends: list[CopyEndInfo] = Field(
        description="Where each copy ended. Empty before the promotion, and if that has stored none."
    )
    topic_problems: dict[str, str] = Field(description="Topics that do not follow the source, and why.")
    group_problems: dict[str, str] = Field(description="Groups whose offsets are not copied, and why.")
    copied_groups: int = Field(description="How many groups have their offsets copied.")
    queue_warnings: list[str] = Field(
        description="What a promotion would now cost the source's share groups. Empty without `ask_source`."
    )


def _audit_details(call: AdminRequest) -> dict[str, Fact]:
    body = call.body
    given = body.model_dump(exclude_none=True, exclude={"properties"}) if isinstance(body, Input) else {}
    replaces = getattr(call.body, "properties", None) is not None
    return {**given, **({"new_credentials": True} if replaces else {}), **call.outcome}


def _caller_as_author(call: AdminRequest) -> BridgeAuthor:
    who = call.subject
    return BridgeAuthor(str(who.principal), who.all_groups, who.host, who.listener, who.mechanism, who.tls)


class _BridgeHandlers:
    """The handlers of the bridge routes. Only those that contact the source load `BridgeService`."""

    def __init__(self, metadata: MetadataService, service: Callable[[], BridgeService], region: str) -> None:
        self._metadata, self._service, self._region = metadata, service, region

    def _bridge_in_path(self, call: AdminRequest) -> Bridge:
        return self._metadata.image.of(Bridges).bridge(call.path["name"])

    def realm_of(self, call: AdminRequest) -> str:
        """Returns the namespace that the request's bridge mirrors into, or "" if there is none."""
        image = self._metadata.image
        if "name" in call.path:
            found = image.of(Bridges).by_name.get(call.path["name"])
            return found.realm if found else ""
        assert isinstance(
            call.body, BridgeRequest
        )  # Only the route that makes a bridge has no name in its path.
        into = call.body.into if "/" in call.body.into else f"{call.body.into}/default"
        return into if into in image.realms.namespaces else ""

    def _bridge_info(self, bridge: Bridge) -> BridgeInfo:
        own = {name: getattr(bridge, name) for name in BridgeInfo.model_fields if hasattr(bridge, name)}
        image = self._metadata.image
        topics = (image.topics_by_id[each.topic_id] for each in image.of(Bridges).mirrors_of(bridge.name))
        mirrors = sorted(strip_namespace_prefix(topic.name) for topic in topics)
        return BridgeInfo(**own, into=bridge.realm, target_region=self._region, mirrors=mirrors)

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[BridgeInfo]:
        every = self._metadata.image.of(Bridges).by_name.values()
        return page(every, lambda bridge: bridge.name, self._bridge_info, call.query)

    async def status(self, call: AdminRequest[object, StatusQuery]) -> BridgeStatusInfo:
        bridge = self._bridge_in_path(call)
        found, losses = await self._service().status(bridge, ask_source=call.query.ask_source)
        ends = [
            CopyEndInfo(topic=topic, partition=index, offset=offset)
            for topic, offsets in sorted((bridge.copy_ends or {}).items())
            for index, offset in enumerate(offsets)
        ]
        return BridgeStatusInfo(
            **self._bridge_info(bridge).model_dump(),
            **to_builtins(found),
            **to_builtins(losses),
            copy_ends=ends,
        )

    async def create(self, call: AdminRequest[BridgeRequest]) -> BridgeInfo:
        made = await self._service().create(**call.body.model_dump(), author=_caller_as_author(call))
        call.outcome = {"address": made.address, "source_cluster": made.source_cluster}
        return self._bridge_info(made)

    async def update(self, call: AdminRequest[BridgeUpdate]) -> BridgeInfo:
        changed = await self._service().update(
            self._bridge_in_path(call), **call.body.model_dump(), author=_caller_as_author(call)
        )
        call.outcome = {"address": changed.address}
        return self._bridge_info(changed)

    async def pause(self, call: AdminRequest) -> BridgeInfo:
        bridge = self._bridge_in_path(call)
        return self._bridge_info(
            await self._metadata.submit(MoveBridge(bridge.name, bridge.bridge_id, "paused"))
        )

    async def _prepare_promotion(self, call: AdminRequest, *, forced: bool, dry_run: bool) -> dict[str, Any]:
        from rivven.features.bridges.share_group_sync import Promoter

        def may_write(group: str, topic: str) -> bool:
            alters = call.access.allowed(Operation.ALTER_CONFIGS, ResourceType.GROUP, group)
            return alters and call.access.allowed(Operation.WRITE, ResourceType.TOPIC, call.stored(topic))

        service = self._service()
        writer = service.writer_of(call.subject, call.identity.credential.kind)
        promoter = Promoter(writer, may_write, forced, dry_run)
        effects, losses = await service.prepare_promotion(self._bridge_in_path(call), promoter)
        return {**to_builtins(effects), **to_builtins(losses)}

    async def promotion_effects(self, call: AdminRequest[object, PromotionQuery]) -> PromotionEffectsInfo:
        return PromotionEffectsInfo(
            **await self._prepare_promotion(call, forced=call.query.force, dry_run=True)
        )

    async def promote(self, call: AdminRequest[BridgePromotion | None]) -> BridgePromotionInfo:
        bridge, forced = self._bridge_in_path(call), call.body is not None and call.body.force
        effects = await self._prepare_promotion(call, forced=forced, dry_run=call.dry_run)
        # The caller has lent rights by now, even if the promotion is refused.
        letters = [f"{group}: {topic}" for group, topic in sorted(effects["dead_letter_topics"].items())]
        call.outcome = {"dead_letter_topics": letters[:_LETTERS_AUDITED]} if letters else {}
        command = MoveBridge(
            bridge.name, bridge.bridge_id, "closing" if forced else "promoting", forced=forced
        )
        moved = self._bridge_info(await call.submit(self._metadata, command))
        return BridgePromotionInfo(**moved.model_dump(), **effects)

    async def resume(self, call: AdminRequest[BridgeResumption | None]) -> BridgeInfo:
        bridge, image = self._bridge_in_path(call), self._metadata.image
        patterns = () if call.body is None else tuple(call.body.accept_gaps)
        stops = {
            strip_namespace_prefix(image.topics_by_id[topic_id].name)
            + ("" if index == WHOLE_TOPIC else f"-{index}"): text
            for (topic_id, index), text in image.of(Bridges).stops_matching(bridge, patterns, image).items()
        }
        audited = [f"{name}: {text}" for name, text in stops.items()]
        call.outcome = {"stops": audited[:_STOPS_AUDITED]} if patterns else {}
        command = MoveBridge(bridge.name, bridge.bridge_id, "following", accept_gaps=patterns)
        resumed = await self._metadata.submit(command)
        if ended := [name for name, text in stops.items() if ends_mirror(text)]:
            from rivven.features.bridges.promotion import abbreviate_list

            resumed = replace(resumed, note=f"{_ENDED}: {abbreviate_list(ended)}")
        return self._bridge_info(resumed)

    async def access(self, call: AdminRequest[SourceAccessRequest]) -> SourceAccessInfo:
        return SourceAccessInfo(**to_builtins(await self._service().access(call.body.properties)))

    async def delete(self, call: AdminRequest) -> None:
        bridge = self._bridge_in_path(call)
        await call.submit(self._metadata, DeleteBridge(bridge.name, bridge.bridge_id))


def _new_bridge_resource(call: AdminRequest[BridgeRequest]) -> str:
    return f"bridge:{call.body.name}"


def _export_audit_details(call: AdminRequest[SourceAccessRequest]) -> dict[str, Fact]:
    return {"operation": "export", "address": call.body.properties.get("bootstrap.servers", "")[:256]}


def routes(metadata: MetadataService, service: Callable[[], BridgeService], region: str) -> list[AnyRoute]:
    own, one = _BridgeHandlers(metadata, service, region), "/v1/bridges/{name}"
    see = partial(Route, "GET", reach=Reach.OPERATOR, permission=Permission(Operation.DESCRIBE))

    def change(operation: str) -> Callable[..., AnyRoute]:
        return partial(
            Route, reach=Reach.OPERATOR, permission=Permission(Operation.ALTER), response=BridgeInfo,
            audited="bridge_change", target="bridge:{name}", concerns=own.realm_of,
            facts=lambda call: {"operation": operation, **_audit_details(call)},
        )  # fmt: skip

    return [
        see(
            "/v1/bridges", handler=own.listing, response=Listing[BridgeInfo], query=PageQuery,
            summary="The bridges into this cluster",
        ),
        see(
            one, handler=own.status, response=BridgeStatusInfo, query=StatusQuery,
            summary="A bridge with its lag, its problems and what a fail-over would lose",
        ),
        see(
            f"{one}/promotion", handler=own.promotion_effects, response=PromotionEffectsInfo,
            query=PromotionQuery, summary="Preview what a promotion by the caller would lose",
            permission=Permission(Operation.ALTER),  # It tells groups' settings, as a dry run's refusal does.
        ),
        change("create")(
            "POST", "/v1/bridges", handler=own.create, request=BridgeRequest, status=201,
            target="cluster", names=_new_bridge_resource,
            summary="Test a source, and create a bridge from it",
        ),
        change("export")(
            "POST", "/v1/bridge-exports", handler=own.access, request=SourceAccessRequest,
            response=SourceAccessInfo, target="cluster", concerns=None,
            facts=_export_audit_details,
            summary="Read the ACLs and quotas of a source, for `rivven apply`",
        ),
        change("update")(
            "PATCH", one, handler=own.update, request=BridgeUpdate,
            summary="Replace a bridge's credentials or patterns",
        ),
        change("pause")("POST", f"{one}/pause", handler=own.pause, summary="Stop copying"),
        change("resume")(
            "POST", f"{one}/resume", handler=own.resume, request=BridgeResumption, optional_body=True,
            summary="Resume copying, and retry stopped partitions",
        ),
        change("promote")(
            "POST", f"{one}/promote", handler=own.promote, request=BridgePromotion,
            optional_body=True, status=202, response=BridgePromotionInfo,
            summary="Start making the mirrors writable; the bridge's state shows the outcome",
            has_dry_run=True,
        ),
        change("delete")(
            "DELETE", one, handler=own.delete, response=None, status=204,
            summary="Delete a bridge; its mirrors become ordinary topics", has_dry_run=True,
        ),
    ]  # fmt: skip
