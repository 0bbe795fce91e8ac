"""Code shared by the group and transaction coordinators: a state machine per internal partition.

Terms
-----
`rivven.machine` has those of state machines and journals.

- A *shard* is a partition of a coordinator's internal topic which this node leads, with its state machine,
  the runner that feeds it commands, and the journal that stores its events.
- A *pool* is a limit on the memory of all shards on a node, of which one principal or tenant may take only a
  fair share. Each shard counts its own state in a *ledger*, by principal.
- A *settled* record is the newest value of its key that is outside a transaction, or in a committed one. An
  *open* record is in a transaction without a marker, and newer than its key's settled record.
- These two kinds are *live*. All else is *history*: replaced values, aborted records, tombstones and markers.
- An *index* is a record that lists the offsets that were live at one offset, its `end`. The *tail* is the log
  from there on, or the whole log if there is no index.
"""
