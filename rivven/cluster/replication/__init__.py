"""Partition replication: the state machines of leaders and followers, and the tasks that drive them."""
