"""Share groups (KIP-932, ADR 0020): members, and the delivery state of records. Imported at first use.

Terms
-----
- A *window* is a group's delivery state in one partition: how far it has read, and which records are
  unfinished. It consists of *runs*: ranges of unfinished records with the same state and lock.
- An *offer* is what a partition's leader has read for a fetch: batches, delay headers and gaps.
- A *dead letter* is a copy of a failed record in the group's dead-letter topic, if the group has one. A
  record is *archiving* from its failure until that copy is written.
- A *group of jobs* treats each record as a *job*. A job may be delayed, and a *worker* (a process that runs
  jobs) may take its lock over from a member.
- A *waiting* job is delayed by a header, or waits for a retry. Such jobs are stored in *pages* outside the
  window.
- A *boundary* is an empty window that makes the group remember a topic's partition count
  (`added_partitions`).
"""
