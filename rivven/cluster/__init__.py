"""The metadata of the cluster, and the partitions and replicas that this node holds.

Terms
-----
- The *image* is the committed metadata, as a node has it in memory.
- A *row* is the state of one partition in a cluster: its replicas, ISR, leader and leader epoch. A single
  node has no rows.
- The *node epoch* numbers a node's registration with the controller.
"""
