"""The metadata of the cluster, and the partitions and replicas that this node holds."""
