"""What a node asks the leaders of partitions about the jobs that wait at a mask. Declarations only.

Whether a mask applies depends on a worker's login, which only the node that gets its fetches knows.
"""

from __future__ import annotations

from msgspec import Struct

from rivven.cluster.questions import Question


class MaskedWait(Struct, frozen=True, order=True):
    """A member of a share group has just been refused a topic's jobs. Both names are stored ones."""

    group_id: str
    topic: str
    on_read: bool
    """Whether a mask on read applies to the member. Otherwise the topic is masked on write."""

    def describe(self, topic: str) -> str:
        """Returns the reason and its remedy. `topic` is the name that the reader knows."""
        if self.on_read:
            return (
                f"a worker gets no jobs of {topic}, because a mask on read applies to it:"
                " grant it unmask on the rule, or lift the mask"
            )
        return (
            f"a worker that refuses masked jobs gets none of {topic}, because they are masked on write:"
            " lift the mask, since unmask does not undo it"
        )


class ListMaskedWaits(Question[list[MaskedWait]], tag="masked-waits"):
    """Lists the waits of one share group on a node, or those of all."""

    known_from = "0.10.0"
    seconds = 2.0

    group_id: str | None = None
