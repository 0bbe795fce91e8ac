"""The log on disk: segments, indexes, commit rounds, recovery, retention. It knows nothing of clients or
topics' names."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.upgrade_check_jobs", "examine_segment")
register_jobs("rivven.log.damage_check_jobs", "check_part")
