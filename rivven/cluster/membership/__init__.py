"""A node's life in the cluster: joining, heartbeats, the shared metadata log, and its leader's duties."""
