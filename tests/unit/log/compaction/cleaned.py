"""A filled log, and a cleaned segment that is ready to replace its first ones."""

from __future__ import annotations

from rivven.config.topic_settings import TopicConfig
from rivven.log.compaction.swap import PreparedSegment, cleaned_path
from tests.unit.log.harness import DIRECTORY, Broker, batch_of

CONFIG = TopicConfig(segment_bytes=300, index_interval_bytes=0, cleanup_policy=frozenset({"compact"}))


def _filled(b: Broker) -> None:
    for number in range(9):
        b.commit(batch_of(b"%d" % number * 50))
    b.threads.advance(10)  # a checkpoint: only what is below a saved recovery point can be cleaned


def _prepare(b: Broker, keep: list[int], old: int = 2) -> tuple[list[int], PreparedSegment]:
    """A cleaned segment in place of the first `old`, holding the batches with these base offsets."""
    view = b.log.cleanable(b.clock.ms)
    assert view is not None
    replaced = view.segments[:old]
    batches = b.read_all()
    content = b"".join(batches[number] for number in keep)
    path = cleaned_path(DIRECTORY, replaced[0].base_offset, "ab")
    file = b.files.open(path, "new")
    if content:
        file.write((content,), 0)
    file.sync()
    prepared = PreparedSegment(replaced[0].base_offset, replaced[-1].end_offset, len(content), -1, path)
    return [segment.base_offset for segment in replaced], prepared
