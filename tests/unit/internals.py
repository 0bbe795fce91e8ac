"""Access to private state that several test modules need, and the broker does not."""


async def clean_dirtiest(compactor):
    """Run the compaction pass that is most due, if any. Returns whether a pass has finished."""
    return await compactor._clean_next(compactor._quick or compactor._long)


def open_topics(keys):
    """The number of topics whose keys are in memory."""
    return sum(topic.ring is not None for topic in keys._held.topics.values())


def buffered_bytes(core):
    """The bytes received of an incomplete frame; 0 between frames."""
    return len(core._prefix) if core._frame is None else 4 + core._filled
