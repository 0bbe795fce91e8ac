"""Authenticated and encrypted calls between the nodes of a cluster. `network` is the entry."""
