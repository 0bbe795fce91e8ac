"""What a node does beside requests: it purges deleted topics, and measures lag, queues and usage."""
