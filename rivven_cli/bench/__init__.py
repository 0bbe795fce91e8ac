"""`rivven bench`: measures a cluster's throughput and latency."""
