"""The log on disk: segments, indexes, commit rounds, recovery and retention. It knows nothing of clients or
of topics' names.

Begin with `directory`, which opens a data directory, and with `partition_log`, which is one partition in it.
Importing this package names its worker jobs, without importing their modules.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.upgrade_check_jobs", "examine_segment")
register_jobs("rivven.log.damage_check_jobs", "check_part")
