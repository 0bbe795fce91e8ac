"""Transactions: one pure machine per partition of `__transaction_state` (ADR 0019).

`machine` decides, `coordinator` drives it, `markers` tells the partitions, and handlers use `service`.

Terms
-----
`rivven.machine` and `rivven.shards` have those that all coordinators share.

- A *transactional id* names a producer across its restarts.
- To *fence* a producer is to raise (*bump*) the id's epoch, after which the coordinator and the partitions
  refuse the earlier producer.
- A *marker* is the record that commits or aborts a transaction in one partition.
"""
