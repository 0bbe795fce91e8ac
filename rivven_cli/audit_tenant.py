"""A tenant's own audit trail, through the Admin API. Every function raises ClientFailed."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from rivven_cli.audit_follow import FOLLOW_SECONDS
from rivven_cli.session import CliSession
from rivven_client import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin import AdminApi

PAGE_EVENTS = 1_000


def is_tenant(session: CliSession) -> bool:
    """Whether the profile logs in to a tenant. The root gets 404, as does anybody at an older broker."""
    try:
        rest.audit_keys(session.admin)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        return False
    return True


def download(admin: AdminApi, directory: Path, only: tuple[int, ...] = ()) -> tuple[list[Path], bool]:
    """Write `node-ID/audit.log` and `signing.pub` for each node. Also raises OSError.

    Returns those directories, and whether the trail still has its first lines.
    """
    from rivven.audit.tenant_verify import Repeats, pem_of

    page = rest.audit_lines(admin)
    end, whole, repeats = page["end"], page["start"] == 0, Repeats()
    logs: dict[int, BinaryIO] = {}
    with ExitStack() as opened:
        while page["items"]:
            for item in page["items"]:
                node, line = int(item["node"]), item["line"].encode()
                if (only and node not in only) or repeats.is_repeat(node, line):
                    continue
                if node not in logs:
                    (directory / f"node-{node}").mkdir(mode=0o700, parents=True)
                    logs[node] = opened.enter_context((directory / f"node-{node}" / "audit.log").open("xb"))
                logs[node].write(line + b"\n")
            if (offset := page["items"][-1]["offset"] + 1) >= end:
                break
            page = rest.audit_lines(admin, query={"offset": offset})
    keys = [(key["node"], key["pem"]) for key in rest.audit_keys(admin)["items"]]
    for node in logs:
        (directory / f"node-{node}" / "signing.pub").write_bytes(pem_of(keys, node))
    return [directory / f"node-{node}" for node in sorted(logs)], whole


def tenant_events(
    admin: AdminApi, only: tuple[int, ...], conditions: dict[str, str], count: int, *, follow: bool = False
) -> Iterator[dict[str, Any]]:
    """Yields the tenant's newest matching audit events, oldest first; with `follow`, also all later ones."""
    query = {"type" if name == "event_type" else name: value for name, value in conditions.items()}
    after = -1
    while True:
        wanted: dict[str, str | int] = {**query, "limit": min(max(1, count), PAGE_EVENTS), "after": after}
        found = rest.audit_events(admin, query=wanted)["items"]
        after = found[-1]["offset"] if found else after
        yield from (event for event in found if count and (not only or event["node"] in only))
        if not follow:
            return
        count = PAGE_EVENTS
        sys.stdout.flush()
        time.sleep(FOLLOW_SECONDS)
