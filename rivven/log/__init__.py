"""The log on disk: segments, indexes, commit rounds, recovery and retention. It knows nothing of clients or
of topics' names.

Begin with `directory`, which opens a data directory, and with `partition_log`, which is one partition in it.
Importing this package names its worker jobs, without importing their modules.

Terms of a log:

- The *active* segment takes the appends. A *roll* closes it, and begins a new one. A segment is *retired*
  once it has left its log, because it was deleted, replaced or truncated.
- A *position* counts bytes in a segment's file. A *span* is a range of that file which is sent to the socket
  without a copy.
- A log is *loaded* once its segments and producers are in memory. After a clean shutdown, only its first use
  loads it.
- A *marker* is the control batch that commits or aborts a transaction.
- A *gap* is a range of offsets that no batch has. A *hole* is a damaged byte range of a segment that an
  operator has declared lost with `rivven log repair`. Readers skip it.
- The *notes* are the file `partition-notes`. It has the log start offset, and says which gaps are no damage:
  those that compaction left within a segment's *reach*, and those that an operator has declared lost.
- A *cut file* (`cut-*.bin`) keeps the bytes that recovery or a truncation has removed from a log's end.
- A *claim* reserves a partition, so that only one task at a time rewrites its segments.
- A batch's *delete horizon* is the time from which compaction may remove its tombstones (KIP-534).
- A *plain* segment is one that is not sealed. A sealed one has a header with its own *data key*, which is
  *wrapped* (encrypted) with the topic's key, and then one *frame* for each batch. A frame's offsets and size
  can be read without the key.

Terms of durability:

- A *commit round* syncs the pending writes of a whole data directory together, on the *commit thread*. Rounds
  run one after the other. The *janitor* is the thread that runs slow file changes in order.
- A file is *dirty* while it has bytes that only a sync of it can make durable.
- A log's *durable end* is the offset below which it is synced, so that its records may have been
  acknowledged. Below its *recovery point* the indexes are synced too, so that recovery need not scan there.
- A log's *resume point* is a saved position in its active segment, from which recovery reads on.
- The *checkpoint* is the data directory's file with each partition's offsets.
- The *write-ahead log* holds copies of recent appends, which a start replays after a crash. Its *frames* each
  have the appends of one commit round. An *entry* of a frame copies bytes of one segment, with their
  position.
- A *lap* is a numbered period in which one of the write-ahead log's two files takes the frames. They are
  *retired* once their segments are synced, so that no start replays them. The lap is *forgotten* once they
  are also overwritten.
- The *witness* is the file `log-witness`. It says whether the write-ahead log is *live* (must be replayed),
  and which frames were synced.
"""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.upgrade_check_jobs", "examine_segment")
register_jobs("rivven.log.damage_check_jobs", "check_part")
register_jobs("rivven.log.expiry_check_jobs", "find_expired_end")
