"""Log compaction: what to clean, the pass that cleans it, and the swap that puts the result in place.

- The log below its *first dirty offset* has only the last record of each key. The rest is *dirty*.
- A *pass* compacts one partition. It builds a *key map* with the last offset of each key in the dirty part,
  and then rewrites the segments.
- A *group* is a run of adjacent segments that a pass merges into one. Each may be sealed, with its own key.
- A batch is *needed* if it must stay even without records: it is the last of a live producer or of the log. A
  marker is also needed while any batch of its transaction is left.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.compaction.jobs", "compaction_begin", "compaction_clean", "compaction_end")
