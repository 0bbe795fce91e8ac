"""The effective broker settings, with dynamic values overriding the configuration file.

Pure. As in Kafka, this node's dynamic value comes first, then the cluster's, the file and the default.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from rivven.cluster.metadata.topic_settings import THROTTLE_RATES
from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of, topic_defaults
from rivven.config.settings import SettingValue
from rivven.config.topic_settings import TOPIC_SETTINGS

CLUSTER_SCOPE = ""
"""The scope of the dynamic settings that apply to every broker."""

DYNAMIC_SETTINGS = {**BROKER_SETTINGS, **THROTTLE_RATES}
"""All broker settings that a client may name."""


class EffectiveBrokerConfigs:
    """Computes the effective broker settings from this node's static ones and the dynamic ones in the
    metadata.

    They are recomputed when the dynamic ones change.
    """

    def __init__(self, node_id: int, static: Mapping[str, SettingValue]) -> None:
        self.node_scope = str(node_id)
        self.node_id = node_id
        self.static = static
        self._seen: tuple[Mapping[str, str] | None, Mapping[str, str] | None] | None = None
        self._values: Mapping[str, SettingValue] = static
        self._topic_defaults: Mapping[str, str] = {}

    def values(self, dynamic: Mapping[str, Mapping[str, str]]) -> Mapping[str, SettingValue]:
        """Every broker setting's value; `dynamic` is `MetadataImage.broker_configs`."""
        self._refresh(dynamic)
        return self._values

    def topic_defaults(self, dynamic: Mapping[str, Mapping[str, str]]) -> Mapping[str, str]:
        """The default of every topic setting as text. The same object until a dynamic setting changes."""
        self._refresh(dynamic)
        return self._topic_defaults

    def _refresh(self, dynamic: Mapping[str, Mapping[str, str]]) -> None:
        # A change replaces these mappings, so identity detects it. Holding them keeps their ids unique.
        now = (dynamic.get(CLUSTER_SCOPE), dynamic.get(self.node_scope))
        if self._seen is not None and self._seen[0] is now[0] and self._seen[1] is now[1]:
            return
        values = dict(self.static)
        for scope in now:
            for name, text in (scope or {}).items():
                values[name] = DYNAMIC_SETTINGS[name].parse(text)
        self._seen, self._values, self._topic_defaults = now, values, topic_defaults(values)


def hidden_value_warnings(
    node_id: int,
    static: Mapping[str, SettingValue],
    explicit: Collection[str],
    dynamic: Mapping[str, Mapping[str, str]],
) -> Iterator[str]:
    """Yields a line for each setting of the configuration that a different dynamic value overrides.

    `explicit` names the settings that the file or a variable gives.
    """
    scopes = {CLUSTER_SCOPE: "all brokers", str(node_id): f"broker {node_id}"}
    whose = {name: owner for scope, owner in scopes.items() for name in dynamic.get(scope, ())}
    in_force = EffectiveBrokerConfigs(node_id, static).values(dynamic)
    for name in sorted(whose.keys() & BROKER_SETTINGS.keys()):
        setting = BROKER_SETTINGS[name]
        names: tuple[str, ...] = (name,)
        configured = setting.format(static[name])
        for topic in TOPIC_SETTINGS.values():
            if topic.synonym == name:  # The file may give it in hours or minutes.
                names, configured = synonyms_of(topic.name), topic_defaults(static).get(topic.name)
        given = next((BROKER_SETTINGS[each] for each in names if each in explicit), None)
        value = setting.format(in_force[name])
        if given is not None and configured != value:
            yield (
                f"{given.file_key or f'broker.{given.name}'} of the configuration is not in force, because"
                f" the dynamic setting {name}={value} of {whose[name]} overrides it"
            )
