"""The cluster metadata of tenants and namespaces: their state, commands and events.

It is kept apart from `features.tenants`, because every node must replay the whole metadata log.
"""
