"""Tells a transform that has lost its offsets from one that never had any. Pure.

The broker's listing and the runner both decide this, so that they agree.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple


class KnownPosition(NamedTuple):
    """The cluster's evidence that a transform has had offsets in a topic with its input's name."""

    input_id: str
    """The id of that topic in hex, or "" if it was not noted."""
    partitions: int | None
    """The partitions below this number have had offsets. None means that at least one has."""


def has_lost_offsets(known: KnownPosition | None, input_id: str, committed: Collection[int]) -> bool:
    """Whether offsets that the transform had in the topic `input_id` are missing.

    `committed` has the partitions with an offset. An input that was created again rightly has none, but if
    the earlier id is unknown, that cannot be told from a loss.
    """
    if known is None or known.input_id not in ("", input_id):
        return False
    if known.partitions is None:
        return not committed
    return any(index not in committed for index in range(known.partitions))
