"""The route that tells a reader whether it gets a topic's records as their producers sent them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from pydantic import BaseModel, Field

from rivven.api.feature_hooks import RulesOf
from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.data_rules import DataRules, TopicCover
from rivven.cluster.metadata.erasure_lookup import may_be_listed
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_settings import running_config
from rivven.errors import RivvenError
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix
from rivven.rules.rule import DataRule, DetectPii, MaskField
from rivven.types import Operation, ResourceType


class MasksQuery(Input):
    columns: bool = Field(default=False, description="Also look for the masked fields.")


class MaskedColumns(BaseModel):
    fields: list[list[str]] = Field(
        description="The masked paths in the schemas and newest records that the caller may read."
    )
    key: bool = Field(description="Keys become tokens.")
    headers: bool = Field(description="Headers are dropped.")
    texts: bool = Field(description="Patterns may change any text.")


class TopicMasks(BaseModel):
    on_read: bool = Field(
        description="The caller reads it masked. For an import, any mask of its owner counts."
    )
    keys_on_read: bool = Field(description="One of those masks turns keys into tokens.")
    on_write: bool = Field(description="A mask changes records before they are stored.")
    on_detection: bool = Field(description="Personal data that is detected is stored masked.")
    write_mask_removed_ms: int | None = Field(
        description="When it last lost a rule that masks on write, as far as the kept revisions tell."
    )
    compacted: bool = Field(description="A tombstone erases its key's earlier records.")
    erased: bool = Field(description="An erasure order has started on it, so single records may be gone.")
    erasable: bool = Field(description="It allows erasure, or an erasure order lists some of its records.")
    untrimmed_since_ms: int | None = Field(
        description="It has had no trim since then. Known only once dead letters have copied its records."
    )
    key_form: str = Field(
        default="",
        description="It changes when keys are stored as other tokens than before. Empty if they are stored as"
        " they were sent, and for an import.",
    )
    key_form_of_masks: str = Field(default="", description="As `key_form`, but detection does not count.")
    columns: MaskedColumns | None = Field(
        default=None, description="If asked for and known. An import has none."
    )


async def _masked_columns(
    services: AdminServices, call: AdminRequest, rules: Sequence[DataRule], detects: bool
) -> MaskedColumns | None:
    """Return which parts of a topic's records `rules` mask, or None if that cannot be told.

    The result names no rule, and only fields that the caller can read in the topic anyway.
    """
    from rivven.features.data_rules.rule_validation import is_imported
    from rivven.features.data_rules.unmatched_mask_warnings import MaskReview
    from rivven.http.relay.in_process_client import stored_topic

    if is_imported(call, stored_topic(call, call.path["topic"])):  # The exporter's rules are its own.
        return None
    masks = [rule.config for rule in rules if isinstance(rule.config, MaskField)]
    if any(mask.except_ == () for mask in masks):  # It masks everything, and names nothing to look for.
        return None
    review = MaskReview(services.kafka(), services.console_workers, call)
    try:
        found = await review.masked_fields(call.path["topic"], rules)
    except RivvenError:
        return None
    return MaskedColumns(
        fields=sorted(map(list, {tuple(path) for paths in found for path in paths})),
        key=any(mask.key == "token" for mask in masks),
        headers=bool(masks),
        texts=detects or any(mask.patterns for mask in masks),
    )


def _find_write_mask_removal(image: MetadataImage, topic: str) -> int | None:
    """Return the time of the last revision that took a mask on write from a topic, by its stored name."""
    from rivven.features.data_rules.topic_rules import masks_on_write

    realm = realm_of(topic) if image.realms.last_number else ""
    owner = image.realms.images.get(realm) if realm else image
    name = strip_namespace_prefix(topic) if realm else topic
    revisions = () if owner is None else owner.of(DataRules).revisions
    removed_ms, was_masked = None, False
    for revision in revisions:
        is_masked = bool(TopicCover(list(filter(masks_on_write, revision.rules))).of(name))
        if was_masked and not is_masked:
            removed_ms = revision.at_ms
        was_masked = is_masked
    return removed_ms


async def topic_masks(
    services: AdminServices,
    rules_of: RulesOf,
    call: AdminRequest,
    name: str,
    with_columns: bool = False,
) -> TopicMasks:
    """Return whether the caller reads the topic `name` masked or otherwise altered. It must already have been
    checked that the caller has Read on the topic.
    """
    topic, metadata = call.stored_topic(name), services.metadata
    rules, found = rules_of(topic, call.prefix), metadata.image.topics.get(topic)
    configs = [rule.config for rule in rules.on_write] if rules else []
    actions = [action.type for each in configs if isinstance(each, DetectPii) for action in each.actions]
    on_read, columns = None, None
    if rules:
        if call.owns(topic):
            on_read = rules.masks_for(call.access, audited=False)
        else:
            on_read = rules.masks_for_export(None, call.access)
        if with_columns:
            columns = await _masked_columns(services, call, (*on_read, *rules.on_write), "mask" in actions)
    return TopicMasks(
        columns=columns,
        on_read=bool(on_read),
        keys_on_read=any(
            isinstance(rule.config, MaskField) and rule.config.key == "token" for rule in on_read or ()
        ),
        on_write=any(isinstance(config, MaskField) for config in configs),
        on_detection="mask" in actions,
        write_mask_removed_ms=_find_write_mask_removal(metadata.image, topic),
        compacted=found is not None and running_config(found.configs, metadata.topic_defaults).compacted,
        erased=found is not None and metadata.image.erasures.has_erased(found.topic_id),
        erasable=found is not None and may_be_listed(metadata.image, found),
        untrimmed_since_ms=(found.untrimmed_since_ms or None) if found else None,
    )


def routes(
    services: AdminServices,
    rules_of: RulesOf,
    identify_key_form: Callable[[str], Awaitable[tuple[str, str]]],
) -> list[AnyRoute]:
    async def masks(call: AdminRequest[object, MasksQuery]) -> TopicMasks:
        found = await topic_masks(services, rules_of, call, call.path["topic"], call.query.columns)
        if call.owns(stored := call.stored_topic(call.path["topic"])):
            found.key_form, found.key_form_of_masks = await identify_key_form(stored)
        return found

    needs = Permission(Operation.READ, ResourceType.TOPIC, "{topic}")
    summary = "Whether the caller reads a topic masked"
    return [
        Route(
            "GET",
            "/v1/topics/{topic}/masks",
            Reach.DATA,
            needs,
            masks,
            summary,
            TopicMasks,
            query=MasksQuery,
            in_realms=True,
        )
    ]
