"""Lets an HTTP handler send Kafka requests in its caller's name, and query other nodes."""
