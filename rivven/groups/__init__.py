"""Consumer groups and committed offsets: one pure machine per partition of `__consumer_offsets`.

`groups` is the machine, and `service` finds the machine of a group.
"""
