"""Groups of type `consumer` (KIP-848), in which the coordinator assigns the partitions. Pure.

The group state machine imports the module `groups` when it meets the first such group.
"""
