"""Asks whether the nodes run what the operator gave them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_cli.cluster.restarts import find_upgraded_node
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ConfigCheck


def fetch_config_check(session: CliSession) -> ConfigCheck | None:
    """Returns None if all nodes are too old to tell. Raises ClientFailed."""
    try:
        return rest.config_check(session.admin)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
    newer = find_upgraded_node(session.admin)
    return None if newer is None else rest.config_check(newer)
