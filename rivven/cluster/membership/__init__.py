"""Cluster membership: joining, heartbeats, the replicated metadata log, and the controller's duties."""
