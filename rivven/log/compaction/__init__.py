"""Log compaction: what to clean, the pass that cleans it, and the swap that puts the result in place."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.compaction.jobs", "compaction_begin", "compaction_clean", "compaction_end")
