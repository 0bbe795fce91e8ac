"""Tells a Kafka client the Admin API's address, in a DescribeConfigs answer for a reserved topic name.

Like the addresses in Metadata, this needs a login and no permission. `rivven profile create` asks this
way, so that no password is sent to a guessed port.

A URL that a node derives from its port has no path, and gets the host by which the asking client knows that
node. One from the configuration ends with a slash, and is passed on unchanged.

The same answer names the client's namespace, and tells a tenant's client what it may do with the tenant's
users. DescribeCluster cannot, because it answers for the client's namespace.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rivven.api.connection_session import ListenerFacts
from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.config_entries import ConfigEntry, ConfigSource
from rivven.cluster.metadata.service import MetadataService
from rivven.config.settings import Setting, SettingKind
from rivven.config.value_types import Address
from rivven.types import CLUSTER_NAME, Operation, ResourceType

if TYPE_CHECKING:
    from rivven.api.realm_security import LiveRealms
    from rivven.api.request_context import RequestContext

ADMIN_RESOURCE: Final = "rivven:admin"
_FURTHER_NODES: Final = 2
"""How many other nodes' URLs are listed, so that a profile still works while a node is down."""


def mark_as_configured(url: str) -> str:
    """Marks the value of `admin.public_url` or `admin.advertised_url` as one to pass on unchanged."""
    return url.removesuffix("/") + "/"


def _is_configured(url: str) -> bool:
    return url.endswith("/")


def _url_for_client(url: str, host: str) -> str:
    if _is_configured(url):
        return url.removesuffix("/")
    return f"{url.partition(':')[0]}://{Address(host, int(url.rpartition(':')[2]))}"


def admin_entries(own_url: str, listener: ListenerFacts, metadata: MetadataService) -> list[ConfigEntry]:
    """Returns the `admin.url` settings, with the host names by which this listener's clients know the
    nodes."""
    others = [
        (node.admin, node.endpoints[listener.name][0])
        for key, node in sorted(metadata.image.nodes.by_id.items())
        if key != metadata.node_id and node.alive and node.admin and listener.name in node.endpoints
    ]
    if _is_configured(own_url):  # Clients come through a proxy, and may not reach a node's own port.
        others = [(url, host) for url, host in others if _is_configured(url)]
    urls = [
        _url_for_client(url, host)
        for url, host in [(own_url, listener.advertised_host), *others[:_FURTHER_NODES]]
        if url
    ]
    return [_build_entry("admin.url", urls)]


def describe_user_operations(context: RequestContext, realms: LiveRealms | None) -> list[ConfigEntry]:
    """Returns `users.operations` for a tenant's client, from the gate that decides its requests about users.

    librdkafka crashes when DescribeUserScramCredentials is refused, so its clients must know beforehand.
    """
    principal = context.principal
    if realms is None or principal is None or (realm := realms.of(principal.realm)) is None:
        return []
    gate = realm.gate_for(Reach.TENANT, principal, context.session.credential)
    access = gate.access(Filter(), context.subject, "DescribeConfigs")
    allowed = [
        operation.name
        for operation in (Operation.DESCRIBE, Operation.ALTER)
        if access.sees(operation, ResourceType.CLUSTER, CLUSTER_NAME)
    ]
    return [_build_entry("users.operations", allowed)]


def describe_realm_of_login(context: RequestContext) -> list[ConfigEntry]:
    """Returns `realm`: the client's namespace, which its token, certificate or listener may have chosen."""
    return [_build_entry("realm", [context.principal.realm if context.principal else ""])]


def _build_entry(name: str, values: list[str]) -> ConfigEntry:
    setting = Setting(name=name, type=SettingKind.STRING, default="", doc="", mutable=False)
    return ConfigEntry(setting, ",".join(values), ConfigSource.STATIC_BROKER, True, ())
