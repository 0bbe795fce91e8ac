"""Builds DescribeConfigs entries: each setting's value, source and synonyms (KIP-226, KIP-569).

Pure. Every known setting has an entry. The sources and the order of synonyms are Kafka's.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import IntEnum
from itertools import dropwhile

from msgspec import Struct

from rivven.cluster.metadata.client_metrics import SUBSCRIPTION_SETTINGS
from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE, DYNAMIC_SETTINGS
from rivven.cluster.metadata.group_configs import GROUP_SETTINGS
from rivven.cluster.metadata.topic_settings import KNOWN
from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of
from rivven.config.settings import Setting, SettingValue
from rivven.config.topic_settings import TOPIC_SETTINGS


class ConfigSource(IntEnum):
    """Where a value comes from (wire codes of DescribeConfigs)."""

    DYNAMIC_TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    DYNAMIC_BROKER_LOGGER = 6
    DYNAMIC_CLIENT_METRICS = 7
    DYNAMIC_GROUP = 8


class Synonym(Struct, frozen=True):
    """A config synonym, as in Kafka: the value that one source gives a setting."""

    name: str
    value: str | None
    source: ConfigSource


class ConfigEntry(Struct, frozen=True):
    """One setting. `synonyms` begins with the source that is in effect."""

    setting: Setting
    value: str | None
    source: ConfigSource
    read_only: bool
    synonyms: tuple[Synonym, ...]


class BrokerLayers(Struct, frozen=True):
    """Where broker settings come from, highest first: this node, the cluster, the file, the defaults."""

    node: Mapping[str, str]
    cluster: Mapping[str, str]
    static: Mapping[str, SettingValue]
    explicit: Collection[str]
    """The names of the settings in `static` that the configuration file has set. The others have their
    defaults.
    """

    @classmethod
    def of(
        cls,
        dynamic: Mapping[str, Mapping[str, str]],
        node_id: int,
        static: Mapping[str, SettingValue],
        explicit: Collection[str],
    ) -> BrokerLayers:
        """Builds the sources of broker settings from the metadata's dynamic `broker_configs` and the static
        settings.
        """
        return cls(dynamic.get(str(node_id), {}), dynamic.get(CLUSTER_SCOPE, {}), static, explicit)

    def sources(self, name: str) -> Iterator[Synonym]:
        """Every source that gives the setting a value, with the effective one first."""
        setting = DYNAMIC_SETTINGS[name]
        if name in self.node:
            yield Synonym(name, self.node[name], ConfigSource.DYNAMIC_BROKER)
        if name in self.cluster:
            yield Synonym(name, self.cluster[name], ConfigSource.DYNAMIC_DEFAULT_BROKER)
        if name in self.explicit:
            yield Synonym(name, setting.format(self.static[name]), ConfigSource.STATIC_BROKER)
        # Some defaults are different in a cluster.
        default = setting.default if name in self.explicit else self.static.get(name, setting.default)
        if default is not None:
            yield Synonym(name, setting.format(default), ConfigSource.DEFAULT)


def topic_entries(
    own: Mapping[str, str],
    layers: BrokerLayers,
    defaults: Mapping[str, str],
    wanted: Collection[str] | None = None,
    *,
    stored: Mapping[str, str] = {},
) -> list[ConfigEntry]:
    """Returns a topic's `wanted` entries, or all, sorted by name. `defaults` are the broker's defaults.

    A `stored` value that is capped in `own` is the second synonym, so that a client can compare with it.
    """
    entries = []
    for name in _wanted_names(KNOWN, wanted):
        setting = KNOWN[name]
        sources = list(_topic_sources(name, own, layers))
        if name in stored and stored[name] != own[name]:
            sources.insert(1, Synonym(name, stored[name], ConfigSource.DYNAMIC_TOPIC))
        source = sources[0].source if sources else ConfigSource.DEFAULT
        value = own[name] if name in own else defaults.get(name, setting.format(setting.default))
        entries.append(ConfigEntry(setting, value, source, False, tuple(sources)))
    return entries


def _topic_sources(name: str, own: Mapping[str, str], layers: BrokerLayers) -> Iterator[Synonym]:
    if name in own:
        yield Synonym(name, own[name], ConfigSource.DYNAMIC_TOPIC)
    names = synonyms_of(name) if name in TOPIC_SETTINGS else ()
    sources = (synonym for broker_name in names for synonym in layers.sources(broker_name))
    # As in Kafka, a setting in a coarser unit (log.retention.hours) is no synonym on its own.
    yield from dropwhile(lambda synonym: synonym.name != names[0], sources)


def group_entries(
    own: Mapping[str, str], layers: BrokerLayers, wanted: Collection[str] | None
) -> list[ConfigEntry]:
    """Settings of a group, all or the wanted ones, by name."""
    entries = []
    for name in _wanted_names(GROUP_SETTINGS, wanted):
        setting = GROUP_SETTINGS[name]
        if f"group.{name}" in BROKER_SETTINGS:
            sources = tuple(layers.sources(f"group.{name}"))
        else:
            sources = (Synonym(name, setting.format(setting.default), ConfigSource.DEFAULT),)
        if name in own:
            sources = (Synonym(name, own[name], ConfigSource.DYNAMIC_GROUP), *sources)
        entries.append(ConfigEntry(setting, sources[0].value, sources[0].source, False, sources))
    return entries


def subscription_entries(own: Mapping[str, str], wanted: Collection[str] | None) -> list[ConfigEntry]:
    """Settings of a subscription to the metrics of clients, all or the wanted ones, by name."""
    entries = []
    for name in _wanted_names(SUBSCRIPTION_SETTINGS, wanted):
        setting = SUBSCRIPTION_SETTINGS[name]
        source = ConfigSource.DYNAMIC_CLIENT_METRICS if name in own else ConfigSource.DEFAULT
        value = own.get(name, setting.format(setting.default))
        entries.append(ConfigEntry(setting, value, source, False, (Synonym(name, value, source),)))
    return entries


def broker_entries(layers: BrokerLayers, wanted: Collection[str] | None = None) -> list[ConfigEntry]:
    """Settings of this broker, all or the wanted ones, by name. A throttle is listed only while it is set."""
    entries = []
    for name in _wanted_names({*BROKER_SETTINGS, *layers.cluster, *layers.node}, wanted):
        setting = DYNAMIC_SETTINGS[name]
        sources = tuple(layers.sources(name))
        value = sources[0].value if sources else None
        source = sources[0].source if sources else ConfigSource.DEFAULT
        entries.append(ConfigEntry(setting, value, source, not setting.mutable, sources))
    return entries


def cluster_entries(layers: BrokerLayers, wanted: Collection[str] | None = None) -> list[ConfigEntry]:
    """The dynamic settings of all brokers (resource name ""): only what is set."""
    entries = []
    for name in _wanted_names(layers.cluster, wanted):
        value = layers.cluster[name]
        sources = (Synonym(name, value, ConfigSource.DYNAMIC_DEFAULT_BROKER),)
        entries.append(
            ConfigEntry(DYNAMIC_SETTINGS[name], value, ConfigSource.DYNAMIC_DEFAULT_BROKER, False, sources)
        )
    return entries


def _wanted_names(table: Iterable[str], wanted: Collection[str] | None) -> list[str]:
    names = sorted(table)
    return names if wanted is None else [name for name in names if name in wanted]
