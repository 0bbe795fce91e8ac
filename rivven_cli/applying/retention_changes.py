"""Finds the changes of a topic's settings that make it keep fewer records."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from rivven.cluster.metadata.retention_changes import LIMITS, settings_reducing_retention
from rivven.cluster.metadata.topic_settings import CLEANUP_POLICY, TIERED
from rivven_cli.applying.resources import ApplySite, ResourceKey
from rivven_client.admin import topics
from rivven_client.failures import ClientFailed

_KEEPING = (CLEANUP_POLICY, *LIMITS)
_MS_PER_UNIT = {"ms": 1, "minutes": 60_000, "hours": 3_600_000}


def settings_that_lose_records(
    site: ApplySite, key: ResourceKey, before: Mapping[str, str], after: Mapping[str, str]
) -> list[str]:
    """Returns the topic settings whose change may delete records, if the settings set on the topic become
    `after`."""
    if all(before.get(name) == after.get(name) for name in (*_KEEPING, TIERED)):
        return []
    old = topics.topic_settings(site.connection(key.realm), key.name)[1]
    removed = [name for name in _KEEPING if name in before and name not in after]
    defaults = _defaults(site) if removed else {}
    return settings_reducing_retention(
        old, {**old, **{name: defaults.get(name) for name in removed}, **after}
    )


def _defaults(site: ApplySite) -> dict[str, str | None]:
    """Returns the broker's defaults for topics, or nothing if the caller may not see them."""
    from confluent_kafka.admin import ConfigResource

    connection = site.session.connection
    with suppress(ClientFailed):
        if connection.profile.admin_url:  # Ask first, so that the audit trail gets no denial.
            site.require(site.namespace, "DESCRIBE_CONFIGS")
        nodes = connection.read(lambda admin: admin.describe_cluster()).nodes
        node = ConfigResource(ConfigResource.Type.BROKER, str(nodes[0].id))
        entries = connection.read(lambda admin: admin.describe_configs([node])[node], "the broker")
        values = {name.removeprefix("log."): entry.value for name, entry in entries.items()}
        times = ((values.get(f"retention.{unit}"), ms) for unit, ms in _MS_PER_UNIT.items())
        return values | {"retention.ms": next((str(int(count) * ms) for count, ms in times if count), None)}
    return {}
