"""Routes about the nodes and the cluster: their state, health, settings and replicas."""
