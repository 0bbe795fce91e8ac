"""The route that changes the dynamic broker settings of the whole cluster, which librdkafka cannot do.

It sends Kafka's request in the caller's name, so the checks and the audit events are a client's.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from difflib import get_close_matches

from pydantic import BaseModel, Field

from rivven.api.changed_defaults import find_affected_topics
from rivven.api.configs import ConfigResource
from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.commands import ConfigOperation
from rivven.cluster.metadata.effective_broker_configs import (
    CLUSTER_SCOPE,
    DYNAMIC_SETTINGS,
    EffectiveBrokerConfigs,
)
from rivven.config.units import to_plain_number
from rivven.errors import InvalidConfig
from rivven.http.admin.messaging.topics import NoQuery, SettingName, SettingText
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation
from rivven_shared.effects.effect import Effect
from rivven_shared.effects.topics import NAMES_SHOWN, describe_further_topics

_Alter = m.IncrementalAlterConfigsRequest


class BrokerSettingsChange(Input):
    """Changes to the broker settings of all nodes. Whatever is omitted stays as it is."""

    settings: dict[SettingName, SettingText | None] = Field(
        min_length=1, description="Values may have units: `7d`, `1GiB`. Null returns to the configured value."
    )


class ChangeEffect(BaseModel):
    """One thing that a change destroys."""

    target: str = Field(description="A topic; empty for the topics that are only counted.")
    kind: str
    records: int | None = Field(description="The most records that go now; null if that is unknown.")
    text: str


class ChangedBrokerSettings(BaseModel):
    """What a change of broker settings does to the topics that inherit them."""

    effects: list[ChangeEffect]
    hidden: list[str] = Field(description="The changed settings for which a node has a value of its own.")


class _BrokerSettingsRoute:
    def __init__(self, services: AdminServices) -> None:
        self._kafka, self._metadata = services.kafka, services.metadata

    async def alter(self, call: AdminRequest[BrokerSettingsChange]) -> ChangedBrokerSettings:
        changes = {name: text and to_plain_number(name, text) for name, text in call.body.settings.items()}
        await self._send(call, changes, validate_only=True)  # The rest takes the values to be valid.
        for name in changes:
            _require_dynamic_setting(name)
        effects = await self._find_effects(call, changes)
        if not call.dry_run:
            await self._send(call, changes, validate_only=False)
        dynamic = self._metadata.image.broker_configs
        of_nodes = {name for scope in dynamic if scope != CLUSTER_SCOPE for name in dynamic[scope]}
        return ChangedBrokerSettings(
            effects=[ChangeEffect(**asdict(effect)) for effect in effects],
            hidden=sorted(of_nodes.intersection(changes)),
        )

    async def _send(
        self, call: AdminRequest, changes: Mapping[str, str | None], *, validate_only: bool
    ) -> None:
        from rivven.http.relay.in_process_client import (
            raise_on_error,
        )  # The relay is loaded at its first use.

        configs = [
            _Alter.AlterableConfig(
                name=name,
                config_operation=ConfigOperation.DELETE if text is None else ConfigOperation.SET,
                value=text,
            )
            for name, text in changes.items()
        ]
        resource = _Alter.AlterConfigsResource(
            resource_type=ConfigResource.BROKER, resource_name=CLUSTER_SCOPE, configs=configs
        )
        request = _Alter(resources=[resource], validate_only=validate_only)
        raise_on_error(
            (await self._kafka().send(call, ApiKey.INCREMENTAL_ALTER_CONFIGS, request)).responses[0]
        )

    async def _find_effects(self, call: AdminRequest, changes: Mapping[str, str | None]) -> list[Effect]:
        """Names the first topics that the caller may describe. Others, such as tenants', are only counted."""
        from rivven.http.relay.topic_contents import measure_contents
        from rivven.http.views.job_previews import JobPreviews

        metadata, kafka = self._metadata, self._kafka()
        dynamic = metadata.image.broker_configs
        merged = {**dynamic.get(CLUSTER_SCOPE, {}), **changes}
        after = {**dynamic, CLUSTER_SCOPE: {name: text for name, text in merged.items() if text is not None}}
        new = EffectiveBrokerConfigs(metadata.node_id, metadata.static_broker_values).topic_defaults(after)
        affected = await find_affected_topics(metadata.image.topics.values(), metadata.topic_defaults, new)
        if not affected:
            return []
        visible = {topic.name: topic for topic in await kafka.visible_topics(call)}
        named = sorted((each for each in affected if each.topic in visible), key=lambda each: each.topic)
        effects, jobs = [], JobPreviews(kafka, call)
        for change in named[:NAMES_SHOWN]:
            contents = await measure_contents(kafka, call, visible[change.topic], change)
            effects += change.effects(contents) + await jobs.describe_retention(change, contents)
        return effects + describe_further_topics(len(affected) - len(named[:NAMES_SHOWN]))


def _require_dynamic_setting(name: str) -> None:
    """Kafka's request resets any name without an error, so a mistyped undo would seem to have worked."""
    known = [each for each, setting in DYNAMIC_SETTINGS.items() if setting.mutable]
    if name not in known:
        hint = "".join(f"; did you mean {each}?" for each in get_close_matches(name, known, 1))
        raise InvalidConfig(f"{name} is not a broker setting that can change at run time{hint}")


def routes(services: AdminServices) -> list[AnyRoute]:
    return [
        Route(
            "PATCH",
            "/v1/cluster/settings",
            Reach.OPERATOR,
            Permission(Operation.ALTER_CONFIGS),
            _BrokerSettingsRoute(services).alter,
            "Change broker settings on all nodes, such as the defaults of topics",
            ChangedBrokerSettings,
            BrokerSettingsChange,
            query=NoQuery,
            has_dry_run=True,
            dry_run_answers=True,
            relayed=True,
        )
    ]
