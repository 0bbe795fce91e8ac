"""DescribeConfigs (32), AlterConfigs (33), IncrementalAlterConfigs (44), ListConfigResources (74).

One request may name topics, groups and brokers, so every resource is authorised by its own type.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import IntEnum

from msgspec import structs

from rivven.api.admin_api_discovery import (
    ADMIN_RESOURCE,
    admin_entries,
    describe_realm_of_login,
    describe_user_operations,
)
from rivven.api.broker_loggers import alter_loggers, describe_loggers
from rivven.api.changed_defaults import log_affected_topics
from rivven.api.encryption_check import EncryptionRule
from rivven.api.feature_hooks import BridgeAdmission, RulesOf, SettingsReview
from rivven.api.masking import MASKS_RESOURCE, described_masking
from rivven.api.name_filters import matching_names
from rivven.api.permissions import DENIED, Each, Require
from rivven.api.realm_security import LiveRealms
from rivven.api.request_context import RequestContext
from rivven.api.tenant_settings import (
    NO_TOPIC_LIMITS,
    TopicLimits,
    check_topic_settings,
    is_operator_only,
    visible_broker_settings,
)
from rivven.api.topics import wait_for_partitions
from rivven.cluster.metadata.assignment import default_factor
from rivven.cluster.metadata.client_metrics import MATCH, AlterClientMetrics, ClientMetrics, patterns_of
from rivven.cluster.metadata.commands import (
    AlterBrokerConfigs,
    AlterTopicConfigs,
    ConfigChange,
    ConfigOperation,
)
from rivven.cluster.metadata.config_entries import (
    BrokerLayers,
    ConfigEntry,
    broker_entries,
    cluster_entries,
    group_entries,
    subscription_entries,
    topic_entries,
)
from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE
from rivven.cluster.metadata.group_configs import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_TOPIC,
    GROUPS_MAX,
    AlterGroupConfigs,
    GroupConfigs,
)
from rivven.cluster.metadata.kafka_errors import topic_not_found
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_settings import DELETE_DELAY, capped_settings
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.replicas import Replicas
from rivven.core.fair_share import Ledger, allowance
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, InvalidConfig, InvalidRequest, RivvenError
from rivven.protocol import messages as m
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rights import cluster_right_shortcuts
from rivven.types import CLUSTER_NAME, Operation, ResourceType

BRIDGE_RESOURCE = "rivven:bridge"
"""A resource name that no topic can have.

Another cluster's bridge (which mirrors topics) sends DescribeConfigs for it, to learn whether it may read
from this cluster.
"""

_Described = m.DescribeConfigsResponse.DescribeConfigsResult
_Entry = m.DescribeConfigsResponse.DescribeConfigsResourceResult
_Synonym = m.DescribeConfigsResponse.DescribeConfigsSynonym
_Altered = m.AlterConfigsResponse.AlterConfigsResourceResponse
_Incremented = m.IncrementalAlterConfigsResponse.AlterConfigsResourceResponse
_Listed = m.ListConfigResourcesResponse.ConfigResource
_Increment = m.IncrementalAlterConfigsRequest.AlterableConfig
_AlterRequest = m.AlterConfigsRequest | m.IncrementalAlterConfigsRequest
_Resource = m.AlterConfigsRequest.AlterConfigsResource | m.IncrementalAlterConfigsRequest.AlterConfigsResource


class ConfigResource(IntEnum):
    """The types of resource that have settings, with their wire codes in the config APIs."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


def describe_configs_failed(
    request: m.DescribeConfigsRequest, _version: int, code: ErrorCode
) -> m.DescribeConfigsResponse:
    """Returns the DescribeConfigs response for an unexpected error."""
    return m.DescribeConfigsResponse(
        results=[
            _Described(
                error_code=code,
                error_message=None,
                resource_type=resource.resource_type,
                resource_name=resource.resource_name,
            )
            for resource in request.resources
        ]
    )


def alter_configs_failed(
    request: m.AlterConfigsRequest, _version: int, code: ErrorCode
) -> m.AlterConfigsResponse:
    """Returns the AlterConfigs response for an unexpected error."""
    return m.AlterConfigsResponse(responses=_fail_all_resources(_Altered, request, code))


def incremental_alter_configs_failed(
    request: m.IncrementalAlterConfigsRequest, _version: int, code: ErrorCode
) -> m.IncrementalAlterConfigsResponse:
    """Returns the IncrementalAlterConfigs response for an unexpected error."""
    return m.IncrementalAlterConfigsResponse(responses=_fail_all_resources(_Incremented, request, code))


def _fail_all_resources[Result: (_Altered, _Incremented)](
    entry: type[Result], request: _AlterRequest, code: ErrorCode
) -> list[Result]:
    return [
        entry(
            error_code=code,
            error_message=None,
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
        )
        for resource in request.resources
    ]


def _list_failed(
    _request: m.ListConfigResourcesRequest, _version: int, code: ErrorCode
) -> m.ListConfigResourcesResponse:
    return m.ListConfigResourcesResponse(error_code=code)


_DESCRIBE, _ALTER = Each(Operation.DESCRIBE_CONFIGS), Each(Operation.ALTER_CONFIGS)
DESCRIBE_CONFIGS_RULES = (_DESCRIBE,)
ALTER_CONFIGS_RULES = INCREMENTAL_ALTER_CONFIGS_RULES = (_ALTER,)
LIST_CONFIG_RESOURCES_RULES = (
    Require(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, denied=_list_failed),
)


class ConfigHandlers:
    """Handles DescribeConfigs 1-4, AlterConfigs 0-2, IncrementalAlterConfigs 0-1, ListConfigResources 0-1.

    `explicit` are the broker settings the configuration file set, `facts` those that cannot be set at all.
    """

    bridges: Callable[[], BridgeAdmission]
    rules_of: RulesOf
    review_settings: SettingsReview
    with_writer: Callable[[RequestContext, AlterGroupConfigs], AlterGroupConfigs]
    """Records the caller as the login with whose permissions a group's dead letters are written.

    Raises RivvenError if the caller may not write to the dead-letter topic.
    """

    def __init__(
        self,
        metadata: MetadataService,
        replicas: Replicas,
        explicit: Collection[str],
        encryption: EncryptionRule,
        facts: Callable[[], Sequence[ConfigEntry]] = tuple,
        limits: TopicLimits = NO_TOPIC_LIMITS,
        admin_url: str = "",
        realms: LiveRealms | None = None,
    ) -> None:
        self._realms = realms
        self._admin_url = admin_url
        self._limits = limits
        self._facts = facts
        self._metadata = metadata
        self._altering_groups = Ledger()
        self._replicas = replicas
        self._encryption = encryption
        self._explicit = explicit

    def entries_of(self, topic: Topic, wanted: Collection[str] | None = None) -> list[ConfigEntry]:
        """Returns a topic's effective settings: all of them, or only the wanted ones."""
        defaults = self._metadata.topic_defaults
        own = capped_settings(topic.name, topic.configs, defaults)
        return topic_entries(own, self._broker_config_layers(), defaults, wanted, stored=topic.configs)

    def _broker_config_layers(self) -> BrokerLayers:
        metadata = self._metadata
        return BrokerLayers.of(
            metadata.image.broker_configs, metadata.node_id, metadata.static_broker_values, self._explicit
        )

    def _layers_with_replication_factor(self) -> BrokerLayers:
        """Returns the broker's settings with the effective default replication factor, as tools expect."""
        layers, name = self._broker_config_layers(), "default.replication.factor"
        factor = layers.static[name] or default_factor(self._metadata.image.nodes)
        return structs.replace(layers, static={**layers.static, name: factor})

    # -- describing ------------------------------------------------------------------------------------------

    async def describe_configs(
        self, context: RequestContext, request: m.DescribeConfigsRequest
    ) -> m.DescribeConfigsResponse:
        """Every setting with its value, source and, when asked for, synonyms and documentation."""
        context.access.used = True  # An empty request needs no authorisation.
        response, turn = m.DescribeConfigsResponse(), current_time_slice()
        topics = context.names.pin().topics
        for asked in request.resources:
            if turn.over():
                await turn.next()
            result = _Described(
                error_message=None, resource_type=asked.resource_type, resource_name=asked.resource_name
            )
            response.results.append(result)
            if (
                asked.resource_type == ConfigResource.TOPIC
                and strip_namespace_prefix(asked.resource_name) == ADMIN_RESOURCE
            ):
                entries = admin_entries(self._admin_url, context.session.listener, self._metadata)
                entries += describe_user_operations(context, self._realms) + describe_realm_of_login(context)
                result.configs = [_encode_config_entry(entry, False, False) for entry in entries]
                continue
            try:
                name = strip_namespace_prefix(asked.resource_name)
                if asked.resource_type == ConfigResource.TOPIC and name.startswith(MASKS_RESOURCE):
                    masking = described_masking(context, name.removeprefix(MASKS_RESOURCE), self.rules_of)
                    told = masking.as_settings().items()
                    result.configs = [_Entry(name=name, value=text, read_only=True) for name, text in told]
                    continue
                if (
                    context.bridged
                    and (terms := await self._bridge_policy_settings(context, asked)) is not None
                ):
                    result.configs = [_Entry(name=name, value=text, read_only=True) for name, text in terms]
                    continue
                if code := context.names.refusal(_DESCRIBE, asked):
                    raise RivvenError(DENIED, code)
                wanted = set(asked.configuration_keys) if asked.configuration_keys else None
                if asked.resource_type == ConfigResource.BROKER_LOGGER:
                    self._check_loggers(context, asked.resource_name)
                    result.configs = describe_loggers(wanted, request.include_documentation)
                    continue
                entries = self._config_entries(
                    context, topics, asked.resource_type, asked.resource_name, wanted
                )
                if context.names.prefix and asked.resource_type == ConfigResource.BROKER:
                    entries = visible_broker_settings(entries)
            except RivvenError as error:
                result.error_code, result.error_message = error.code, error.message
                continue
            result.configs = [
                _encode_config_entry(entry, request.include_synonyms, request.include_documentation)
                for entry in entries
            ]
        return response

    def _check_loggers(self, context: RequestContext, name: str) -> None:
        _require_root_caller(context)
        if name != str(self._metadata.node_id):
            raise InvalidRequest(
                "a request about loggers must go to the broker that it names, and this is broker"
                f" {self._metadata.node_id}"
            )

    async def _bridge_policy_settings(
        self, context: RequestContext, asked: m.DescribeConfigsRequest.DescribeConfigsResource
    ) -> list[tuple[str, str]] | None:
        """Returns the policy settings that another cluster's bridge asks for, by a DescribeConfigs key that
        begins with `rivven.bridge.`.

        Returns None for an ordinary DescribeConfigs entry.
        """
        key = next(iter(asked.configuration_keys or ()), "")
        if asked.resource_type != ConfigResource.TOPIC or not key.startswith("rivven.bridge."):
            return None
        if strip_namespace_prefix(asked.resource_name) == BRIDGE_RESOURCE:
            return await self.bridges().settings(context, None, key)
        if code := context.names.refusal(_DESCRIBE, asked):
            raise RivvenError(DENIED, code)
        return await self.bridges().settings(context, asked.resource_name, key)

    def _config_entries(
        self,
        context: RequestContext,
        topics: Mapping[str, Topic],
        kind: int,
        name: str,
        wanted: Collection[str] | None,
    ) -> list[ConfigEntry]:
        if kind == ConfigResource.TOPIC:
            problem = context.names.invalid_name_reason(name)
            if problem is not None:
                raise RivvenError(problem, ErrorCode.INVALID_TOPIC_EXCEPTION)
            topic = topics.get(name)
            if topic is None:
                raise topic_not_found(name)
            return self.entries_of(topic, wanted)
        if kind == ConfigResource.BROKER:
            if name == CLUSTER_SCOPE:
                return cluster_entries(self._broker_config_layers(), wanted)
            if name == str(self._metadata.node_id):
                facts = [fact for fact in self._facts() if wanted is None or fact.setting.name in wanted]
                entries = broker_entries(self._layers_with_replication_factor(), wanted) + facts
                return sorted(entries, key=lambda entry: entry.setting.name)
            raise InvalidRequest(
                f"the name of the broker resource must be {self._metadata.node_id} (this broker), or empty"
                " for all brokers"
            )
        if kind == ConfigResource.GROUP:
            if not name:
                raise InvalidRequest("the name of the group is empty")
            own = self._metadata.image.of(GroupConfigs).by_group.get(name, {})
            return group_entries(own, self._broker_config_layers(), wanted)
        if kind == ConfigResource.CLIENT_METRICS:
            _require_root_caller(context)
            if not name:
                raise InvalidRequest("the name of the client metrics subscription is empty")
            return subscription_entries(self._metadata.image.of(ClientMetrics).by_name.get(name, {}), wanted)
        raise InvalidRequest("this broker has no settings for the resource type in the request")

    async def list_config_resources(
        self, context: RequestContext, request: m.ListConfigResourcesRequest
    ) -> m.ListConfigResourcesResponse:
        """List the resources that have settings. v0 lists only client metrics subscriptions."""
        response = m.ListConfigResourcesResponse()
        wanted = request.resource_types or list(ConfigResource)
        if context.api_version == 0:
            wanted = [ConfigResource.CLIENT_METRICS]
        visible = context.names.listed
        for kind in dict.fromkeys(wanted):
            if kind not in ConfigResource.__members__.values():
                return _list_failed(request, context.api_version, ErrorCode.UNSUPPORTED_VERSION)
            if kind == ConfigResource.TOPIC:
                names = await current_time_slice().through(
                    visible(cluster_right_shortcuts.LIST_TOPIC_CONFIGS, context.names.topics())
                )
            elif kind == ConfigResource.GROUP:
                names = await current_time_slice().through(
                    visible(
                        cluster_right_shortcuts.LIST_GROUP_CONFIGS,
                        self._metadata.image.of(GroupConfigs).by_group,
                    )
                )
            elif kind == ConfigResource.CLIENT_METRICS:
                names = [] if context.names.prefix else list(self._metadata.image.of(ClientMetrics).by_name)
            else:
                brokers = sorted(self._metadata.image.nodes.alive | {self._metadata.node_id})
                names = (
                    list(map(str, brokers))
                    if kind == ConfigResource.BROKER or not context.names.prefix
                    else []
                )
            async for some in current_time_slice().slices(names):
                response.config_resources += [
                    _Listed(resource_name=name, resource_type=int(kind)) for name in some
                ]
        return response

    # -- altering --------------------------------------------------------------------------------------------

    async def alter_configs(
        self, context: RequestContext, request: m.AlterConfigsRequest
    ) -> m.AlterConfigsResponse:
        """Replace all settings of each resource. librdkafka, aiokafka and kafkajs still use this older
        API."""
        return m.AlterConfigsResponse(responses=await self._alter(context, request, _Altered))

    async def incremental_alter_configs(
        self, context: RequestContext, request: m.IncrementalAlterConfigsRequest
    ) -> m.IncrementalAlterConfigsResponse:
        """Change single settings of each resource (KIP-339)."""
        return m.IncrementalAlterConfigsResponse(responses=await self._alter(context, request, _Incremented))

    async def _alter[Result: (_Altered, _Incremented)](
        self, context: RequestContext, request: _AlterRequest, result: type[Result]
    ) -> list[Result]:
        context.access.used = True
        entries, turn = [], current_time_slice()
        replace = isinstance(request, m.AlterConfigsRequest)
        mentions: Counter[str] = Counter()
        resources: Sequence[_Resource] = request.resources
        async for some in turn.slices(resources):
            mentions.update(f"{resource.resource_type} {resource.resource_name}" for resource in some)
        for resource in request.resources:
            if turn.over():
                await turn.next()
            kind, name = resource.resource_type, resource.resource_name
            times = mentions.pop(f"{kind} {name}", 0)
            if not times:
                continue  # This resource is a repeat, and already has its result.
            entry = result(error_message=None, resource_type=kind, resource_name=name)
            entries.append(entry)
            try:
                if code := context.names.refusal(_ALTER, resource):
                    raise RivvenError(DENIED, code)
                if times > 1:
                    raise InvalidRequest("the request is invalid: the resource is named twice")
                changes = tuple(_decode_config_change(config) for config in resource.configs)
                await self._alter_one(context, kind, name, changes, replace, request.validate_only)
            except RivvenError as error:
                entry.error_code, entry.error_message = error.code, error.message
        return entries

    async def _alter_one(
        self,
        context: RequestContext,
        kind: int,
        name: str,
        changes: tuple[ConfigChange, ...],
        replace: bool,
        validate_only: bool,
    ) -> None:
        if kind == ConfigResource.TOPIC:
            if context.names.prefix:
                self._check_for_tenant(name, changes)
                changes = tuple(change for change in changes if not is_operator_only(change.name))
            await self._encryption.check(
                (change.name, change.value) for change in changes if change.operation == ConfigOperation.SET
            )
            self._check_compaction_reaches_all(name, changes)
            await self._submit_reviewed(context, AlterTopicConfigs(name, changes, replace, validate_only))
            topic = self._metadata.image.topics.get(name)
            if topic is not None and not validate_only and self._replicas.partitions_of(name):
                # The logs use the change before the client is answered.
                await wait_for_partitions(self._replicas, topic)
        elif kind == ConfigResource.GROUP:
            await self._alter_group(context, AlterGroupConfigs(name, changes, replace, validate_only))
        elif kind == ConfigResource.CLIENT_METRICS:
            _require_root_caller(context)
            await _check_patterns({change.name: change for change in changes}.get(MATCH))
            await self._metadata.submit(AlterClientMetrics(name, changes, replace, validate_only))
        elif kind == ConfigResource.BROKER:
            _require_root_caller(context)
            metadata, defaults = self._metadata, self._metadata.topic_defaults
            await self._submit_reviewed(context, AlterBrokerConfigs(name, changes, replace, validate_only))
            await log_affected_topics(metadata.image.topics.values(), defaults, metadata.topic_defaults)
        elif kind == ConfigResource.BROKER_LOGGER:
            self._check_loggers(context, name)
            if replace:
                raise InvalidRequest("log levels change only with IncrementalAlterConfigs")
            alter_loggers(changes, validate_only)
        else:
            raise InvalidRequest("this broker has no settings for the resource type in the request")

    async def _submit_reviewed(
        self, context: RequestContext, command: AlterTopicConfigs | AlterBrokerConfigs
    ) -> None:
        """Commits a change of topics' settings or defaults, unless the review of data rules refuses it."""
        warnings = await self.review_settings(context, command)
        await self._metadata.submit(command)
        for warning in [] if command.validate_only else warnings:
            logging.getLogger("rivven.rules").warning("%s", warning)

    def _check_compaction_reaches_all(self, name: str, changes: Sequence[ConfigChange]) -> None:
        """Refuses compaction for a restored topic whose oldest records are only in the bucket. They would
        outlive their tombstones. Only this node's replicas can tell.
        """
        adds_compaction = any(
            change.name == "cleanup.policy"
            and change.operation in (ConfigOperation.SET, ConfigOperation.APPEND)
            and "compact" in (change.value or "")
            for change in changes
        )
        for partition in self._replicas.partitions_of(name) if adds_compaction else ():
            log, remote = partition.log, partition.remote
            if remote is None or log.config.compacted or log.config.remote_storage_enable:
                continue  # A tiered topic must give up its records in the bucket to be compacted.
            if remote.start < log.log_start_offset:
                raise InvalidConfig(
                    f"cleanup.policy: partition {partition.index} has its records below offset"
                    f" {log.log_start_offset} only in the backup, where compaction never reaches them;"
                    " trim them, or copy them into a new compacted topic"
                )

    def _check_for_tenant(self, name: str, changes: Sequence[ConfigChange]) -> None:
        topic = self._metadata.image.topics.get(name)
        present = {each.setting.name: each.value for each in self.entries_of(topic)} if topic else {}
        # The stored value is no change either, although it is described as capped.
        unchanged = DELETE_DELAY, topic.configs.get(DELETE_DELAY) if topic else None
        settings = [
            (each.name, None if each.operation == ConfigOperation.DELETE else each.value)
            for each in changes
            if (each.name, each.value) != unchanged
        ]
        check_topic_settings(settings, present, self._limits)

    async def _alter_group(self, context: RequestContext, command: AlterGroupConfigs) -> None:
        """Alters a group's settings, within the principal's fair share of the limit on groups with settings.

        Every group whose settings the principal may alter counts against that fair share.
        """
        who, altering = context.principal, self._altering_groups
        groups = self._metadata.image.of(GroupConfigs).by_group
        used, own = len(groups) + altering.used, altering.held(who)
        altering.add(who)
        try:
            if (
                command.group_id not in groups
                and not allowance(used, used, GROUPS_MAX)
                and (
                    context.names.prefix
                    or not context.access.sees(Operation.ALTER_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME)
                )
            ):
                own += len(
                    await current_time_slice().through(
                        context.names.visible(Operation.ALTER_CONFIGS, ResourceType.GROUP, groups)
                    )
                )
                if not allowance(own, used, GROUPS_MAX):
                    raise RivvenError(
                        "this user has used up its share of the cluster's limit on groups with settings of"
                        " their own",
                        ErrorCode.POLICY_VIOLATION,
                    )
            if any(change.name in (DEAD_LETTER_TOPIC, DEAD_LETTER_COPY) for change in command.changes):
                command = self.with_writer(context, command)
            await self._metadata.submit(command)
        finally:
            altering.add(who, -1)


def _require_root_caller(context: RequestContext) -> None:
    if context.names.prefix:
        raise RivvenError(
            "only the cluster's operator may use these settings: they are not available to a tenant",
            ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        )


async def _check_patterns(change: ConfigChange | None) -> None:
    """Checks that the regular expressions of a client metrics subscription compile.

    That is done here because a metadata command cannot pause for slow ones.
    """
    if change is not None and change.operation != ConfigOperation.DELETE:
        for selector, pattern in patterns_of(change.value or ""):
            try:
                await matching_names(pattern, [""])
            except RivvenError as error:
                raise InvalidConfig(f"{selector}: {error.message}") from None


def _decode_config_change(config: m.AlterConfigsRequest.AlterableConfig | _Increment) -> ConfigChange:
    operation = config.config_operation if isinstance(config, _Increment) else ConfigOperation.SET
    return ConfigChange(config.name, operation, config.value)


def _encode_config_entry(entry: ConfigEntry, synonyms: bool, documentation: bool) -> _Entry:
    setting = entry.setting
    return _Entry(
        name=setting.name,
        value=entry.value,
        read_only=entry.read_only,
        config_source=entry.source,
        synonyms=[
            _Synonym(name=synonym.name, value=synonym.value, source=synonym.source)
            for synonym in entry.synonyms
        ]
        if synonyms
        else [],
        config_type=setting.type,
        documentation=setting.doc if documentation else None,
    )
