"""Erases given records from local segments and from their copies in the bucket. It gets only offsets and
timestamps, and never learns whose data the records are.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.erasure.jobs", "find_listed", "erase_part", "erase_batches")
