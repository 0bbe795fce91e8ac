"""What a node asks the coordinator of a share group about jobs and dead letters. Declarations only."""

from __future__ import annotations

from uuid import UUID

from rivven.cluster.questions import Question


class CountJobs(Question[list[tuple[object, ...] | None]], tag="jobs"):
    """Asks a share group's coordinator for the `PartitionJobs` of some partitions. Needs cluster level 9.

    Each comes as a plain tuple, because its length depends on the versions of both nodes.
    """

    known_from = "0.5.0"

    group_id: str
    places: list[tuple[UUID, int]]
    log_starts: list[int] | None = None
    """The log start offset of each partition, if the lost jobs are to be counted. A node of 0.5.0 ignores it.
    """


class FindUnfinishedJobs(Question[dict[str, list[tuple[UUID, int, int]]]], tag="unfinished-jobs"):
    """Asks a coordinator for the topic id, the partition and the offset at which each group's unfinished jobs
    begin. The answer lacks the groups that the node does not serve now.
    """

    known_from = "0.8.0"
    seconds = 2.0

    group_ids: list[str]


class ListHeldLetters(Question[list[tuple[int, int, list[int]]]], tag="held-letters"):
    """Asks the coordinator of a redrive's position for its held letters. Needs cluster level 10."""

    known_from = "0.6.0"

    group_id: str
    topic_id: UUID


class HoldLetters(Question[None], tag="hold-letters"):
    """Has the coordinator of a redrive's position store it for one partition. Needs cluster level 10."""

    known_from = "0.6.0"

    group_id: str
    place: tuple[UUID, int]
    position: int
    held: list[int]
    payer: str
    """The principal whose fair share of the coordinator's memory is charged."""
