"""One pass of compaction over a log of the harness."""

from __future__ import annotations

from rivven.config.topic_settings import TopicConfig
from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.compaction.swap import PreparedSegment, cleaned_path
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.log.segment_rewrite_keys import source_job_fields
from rivven.records.batch import parse_header
from tests.unit.log.harness import DIRECTORY, NOW, TOPIC, Broker

COMPACTED = TopicConfig(cleanup_policy=frozenset({"compact"}))


def compact(b: Broker, now_ms: int) -> list[int]:
    """One pass with a delete.retention.ms of 100 that leaves the indexes. Returns the batches' offsets."""
    b.log.writer.roll(NOW)
    b.settle()
    b.run(b.log.context.checkpoints.save(b.log))
    view = b.log.cleanable(NOW)
    end, path = view.segments[-1].end_offset, cleaned_path(DIRECTORY, 0, "ab")
    aborted = b.run(b.log.aborted_entries(0, end))
    work = CompactionPass(
        b.files, PassSettings(now_ms, 100, 4096, view.producer_last_offsets, bytes(16), aborted)
    )
    sources = [SourceSegment(*fields) for fields in source_job_fields(b.files, None, TOPIC, 0, view.segments)]
    work.map_keys(sources, 0, end)
    done = work.rewrite(sources, Target(path))
    work.close()
    if done.changed:
        prepared = PreparedSegment(0, end, done.size_bytes, done.max_timestamp, path)
        assert b.run(b.log.replace_segments([source.base_offset for source in sources], prepared))
    return [parse_header(batch).base_offset for batch in b.read_all()]
