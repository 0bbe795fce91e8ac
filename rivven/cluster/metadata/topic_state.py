"""One topic as the metadata holds it. `topics` decides its changes. Declarations only."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.partition_state import PartitionRow


class SoftDeletion(Struct, frozen=True, omit_defaults=True):
    """The details of a soft-deleted topic during its grace period (ADR 0031)."""

    name: str
    """The topic's stored name before the deletion."""
    deleted_ms: int
    until_ms: int
    masks: tuple[tuple[str, str], ...] = ()
    """The name and the digest of each mask on read that covered the topic at its deletion."""
    subjects: tuple[str, ...] = ()
    """The schema subjects that the topic's masks depended on."""
    readers: bytes = b""
    """Who could read the topic at its deletion, as encoded by `api.deleted_topic_readers`. Empty if that is
    unknown."""


class FormerName(Struct, frozen=True):
    """A topic's name before a soft delete. Committed offsets and open transactions may still use it."""

    name: str
    until_ms: int


class Sizing(Struct, frozen=True, omit_defaults=True):
    """Who chose an internal topic's number of replicas and `min.insync.replicas`. See `internal_replicas`."""

    replicas_by: Literal["", "voters", "operator"] = ""
    fitted_minimum: bool = False
    """Whether the controller, and not an operator, has set the topic's own `min.insync.replicas`."""


UNSIZED = Sizing()


class Topic(Struct, frozen=True):
    """One topic. `version` changes with every change of it. `configs` has only its overrides."""

    name: str
    topic_id: UUID
    partitions: int
    configs: Mapping[str, str]
    internal: bool
    version: int
    rows: tuple[PartitionRow, ...] = ()
    """The state of each partition in a cluster. Empty on a single node."""
    kept: SoftDeletion | None = None
    """Set while the topic is deleted but can be restored. Its `name` is then a `soft_deleted_name`.

    The field is stored and sent under this name.
    """
    former: tuple[FormerName, ...] = ()
    sizing: Sizing = UNSIZED
    untrimmed_since_ms: int = 0
    """The time since which only retention and compaction, and no request, have removed records from the
    topic.

    It is 0 if unknown.
    """

    @property
    def original_name(self) -> str:
        """The topic's stored name, or its name before the deletion if it is soft-deleted."""
        return self.name if self.kept is None else self.kept.name
