"""The list of a cluster's audit trails, as the Admin API and the file beside each trail have it.

The metadata is its source (`cluster/metadata/audit_trail_hashes`). Each node keeps a copy beside its log, so
that a command which reads files can name the trails that it was not given. The copy is not signed: it guards
against an oversight, not against an attacker.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from typing import Any

from msgspec import Struct, convert

SUFFIX = ".trails.json"


class ListedTrail(Struct, frozen=True):
    """One node's trail on one disk. Times are texts as in the lines, and empty if open or unknown."""

    node: int
    member: int
    state: str = "member"
    """`member`, or how the trail has left the cluster: `removed` or `replaced`."""
    since: str = ""
    until: str = ""
    sequence: int = -1
    hash: str = ""
    saved_in: str = ""


class TrailRoster(Struct, frozen=True, omit_defaults=True):
    """The content of the file beside a trail. Of two, the one with the higher `index` knows more."""

    cluster_id: str
    index: int
    own: int
    """The member whose trail lies beside the file."""
    trails: list[ListedTrail]
    copy: str = ""
    """For a saved trail: `whole`, or `open` if its node could still write."""


def roster_file(log: str) -> str:
    """Returns the path of the list that belongs to an audit log. The name does not match `audit.log*`."""
    return posixpath.splitext(log)[0] + SUFFIX


def parse_listed_trail(item: Mapping[str, Any]) -> ListedTrail:
    """Converts an item of `GET /v1/audit/trails`. Raises ValueError: its numbers become a folder's name."""
    return convert(item, ListedTrail)
