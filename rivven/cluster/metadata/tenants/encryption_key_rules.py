"""Forces a tenant's topics to use its encryption key, and refuses that key to all other topics. Pure."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, ConfigOperation, CreateTopic
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.nodes import ENCRYPTED
from rivven.cluster.metadata.replica_history import KEY_SETTING
from rivven.cluster.metadata.tenants.realms import CreateTenant
from rivven.errors import ErrorCode, InvalidConfig, RivvenError
from rivven.protocol.namespaces import realm_of, tenant_of


def with_tenant_key(command: Any, image: MetadataImage) -> Any:
    """Returns a topic command with the encryption settings that the topic's tenant forces.

    Raises RivvenError if the command names a key that belongs to somebody else.
    """
    if isinstance(command, CreateTenant) and (key := command.tenant.key):
        taken = any(topic.configs.get(KEY_SETTING) == key for topic in image.topics_by_id.values())
        if taken and command.tenant.name not in image.realms.tenants:
            raise RivvenError(
                "other topics use this encryption key; name another one for the tenant",
                ErrorCode.DUPLICATE_RESOURCE,
            )
    if not image.realms.tenants or not isinstance(command, CreateTopic | AlterTopicConfigs):
        return command
    if isinstance(command, CreateTopic):
        asked = dict(command.configs)
    else:
        asked = {change.name: change.value for change in command.changes}
    tenant = image.realms.tenants.get(tenant_of(realm_of(command.name)))
    if tenant is None:
        named = (asked.get(KEY_SETTING) or "").strip()
        if named and any(other.key == named for other in image.realms.tenants.values()):
            raise InvalidConfig(f"{KEY_SETTING}: this key belongs to a tenant")
        return command
    forced = {ENCRYPTED: "true", KEY_SETTING: tenant.key} if tenant.key else {}
    for name in asked.keys() & {ENCRYPTED, KEY_SETTING}:
        if name not in forced or asked[name] != forced[name]:
            raise InvalidConfig(
                f"{name}: only the cluster's operator can set the encryption of a tenant's topics"
            )
    if isinstance(command, CreateTopic):
        if command.internal:  # Only the controller is sure to know the tenant's present limits.
            forced |= tenant.trail_limits
        others = (pair for pair in command.configs if pair[0] not in forced)
        return replace(command, configs=(*others, *forced.items()))
    if (topic := image.topics.get(command.name)) is not None and topic.internal:
        raise InvalidConfig("the settings of a tenant's audit topic are fixed")
    kept = (change for change in command.changes if change.name not in forced)
    added = (ConfigChange(name, ConfigOperation.SET.value, value) for name, value in forced.items())
    return replace(command, changes=(*kept, *added))
