"""Streams groups (KIP-1071): the broker assigns the tasks of a Kafka Streams application to its threads.

They reuse the epochs, target assignments and reconciliation of `consumer/`, with tasks in place of
partitions.

Terms
-----
- A *topology* describes the topics that the application reads and writes. It consists of *subtopologies*.
- A *task* is one subtopology's work on one partition number. One member runs it as the *active* task, and
  others may keep a copy of its state as *standby* tasks.
- A *member* is one thread. The threads of a *process* share the state on its disk.

`heartbeats` decides requests and `group` holds the state. `target_assignment` computes the target assignment:
`topology` derives the tasks, and `assignor` places them.
"""
