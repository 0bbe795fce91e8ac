"""Asks whether the nodes run what the operator gave them, for `cluster status` and `doctor`."""

from __future__ import annotations

from typing import Any

from rivven_cli.cluster.restarts import find_upgraded_node
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

Problem = dict[str, Any]
"""One problem in the answer of ``GET /v1/cluster/config-check``."""


def config_problems(session: CliSession, *, with_warnings: bool = False) -> list[Problem] | None:
    """Returns None if all nodes are too old to tell. Raises ClientFailed."""
    try:
        answer = rest.config_check(session.admin)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        if (newer := find_upgraded_node(session.admin)) is None:
            return None
        answer = rest.config_check(newer)
    return [*answer["problems"], *(answer.get("warnings", ()) if with_warnings else ())]
