"""Consumer groups and committed offsets: one pure state machine per partition of `__consumer_offsets`.

`groups` has the state machine, and `service` routes each group to its state machine.
"""
