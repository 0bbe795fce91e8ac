"""Consumer groups and committed offsets: one pure state machine per partition of `__consumer_offsets`.

`groups` has the state machine, and `service` routes each group to its state machine.

Terms
-----
`rivven.machine` and `rivven.shards` have those that all coordinators share, such as ticket, wake and ledger.

- A *classic* group or member uses JoinGroup, SyncGroup and Heartbeat. One member, the *leader*, computes the
  assignment of each *generation*, which is one set of members with one assignment.
- In a *broker-assigned* group (KIP-848, KIP-1071) the coordinator computes a *target assignment*, towards
  which each heartbeat moves its member.
- A *pending* member has been given its id, but has not joined with it yet. A *pending* offset is in a
  transaction that has not ended.
"""
