"""Tells a Kafka client the Admin API's address, in a DescribeConfigs answer for a reserved topic name.

Like the addresses in Metadata, this needs a login and no permission. `rivven profile create` asks this
way, so that no password is sent to a guessed port.
"""

from __future__ import annotations

from typing import Final

from rivven.api.session import ListenerFacts
from rivven.cluster.metadata.config_entries import ConfigEntry, ConfigSource
from rivven.cluster.metadata.service import MetadataService
from rivven.config.settings import Setting, SettingKind
from rivven.config.values import Address

ADMIN_RESOURCE: Final = "rivven:admin"
_FURTHER_NODES: Final = 2
"""How many other nodes' URLs are listed, so that a profile still works while a node is down."""


def admin_entries(own_url: str, listener: ListenerFacts, metadata: MetadataService) -> list[ConfigEntry]:
    """Returns the `admin.url` settings, with the host names by which this listener's clients know the
    nodes."""
    others = [
        (node.admin, node.endpoints[listener.name][0])
        for key, node in sorted(metadata.image.nodes.by_id.items())
        if key != metadata.node_id and node.alive and node.admin and listener.name in node.endpoints
    ]
    urls = [
        f"{url.partition(':')[0]}://{Address(host, int(url.rpartition(':')[2]))}"
        for url, host in [(own_url, listener.advertised_host), *others[:_FURTHER_NODES]]
        if url
    ]
    setting = Setting(name="admin.url", type=SettingKind.STRING, default="", doc="", mutable=False)
    return [ConfigEntry(setting, ",".join(urls), ConfigSource.STATIC_BROKER, True, ())]
