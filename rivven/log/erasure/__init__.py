"""Removes listed records from segments and uploaded pieces. It never learns whose they are."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.erasure.jobs", "find_listed", "erase_part", "erase_batches")
