"""Groups of type `consumer` (KIP-848), in which the coordinator assigns the partitions. Pure.

`groups` is their part of the group machine, which imports it when it meets the first such group.
"""
