"""Erases given records from local segments and from their copies in the bucket. It gets only offsets and
timestamps, and never learns whose data the records are.

- A record is *listed* if the erasure names its offset and timestamp.
- A *mismatched* record is another one at a listed offset, for example after an unclean election. It is
  reported, and never removed.
- The *floor* is the log start offset at the time when the records to erase were searched. The search could
  not see the records below it, which may still be in a file. So they are all erased too.
"""

from rivven.workers.registry import register_jobs

register_jobs(
    "rivven.log.erasure.jobs",
    "find_listed",
    "erase_part",
    "erase_batches",
    "keys_of_listed",
    "earlier_values",
)
