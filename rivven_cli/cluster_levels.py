"""Checks the cluster's level for a dry run whose request, in Kafka's protocol, cannot be only validated."""

from __future__ import annotations

from rivven.cluster.metadata.acls import HOST_RANGES_LEVEL
from rivven.cluster.metadata.nodes import LEVEL_FEATURE
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven_cli.kafka_sockets import SocketDialler
from rivven_cli.output import warn
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind


def require_address_ranges(connection: Connection) -> None:
    """Raises ClientFailed if the cluster would refuse an ACL with an address range."""
    needed = f"ACLs with an address range need cluster level {HOST_RANGES_LEVEL}"
    try:
        level = _level(connection)
    except (OSError, ProtocolError, ClientFailed):
        warn(f"warning: {needed}, which could not be checked")
        return
    if level is not None and level < HOST_RANGES_LEVEL:
        reason = f"{needed}, and the cluster is at {level}; run `rivven cluster upgrade`"
        raise ClientFailed(reason, FailureKind.INVALID)


def _level(connection: Connection) -> int | None:
    """Returns None for a single node. Unlike the Admin API, ApiVersions tells tenants too."""
    link = SocketDialler(connection.profile.settings, connection.program, connection.timeout_s).bootstrap()
    with link.socket:
        request = m.ApiVersionsRequest(client_software_name="rivven", client_software_version="unknown")
        features = link.call(ApiKey.API_VERSIONS, 3, request).finalized_features
    return next((each.max_version_level for each in features if each.name == LEVEL_FEATURE), None)
