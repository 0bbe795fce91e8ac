"""Lets an HTTP handler send Kafka requests in its caller's name, and ask a node about what only it has."""
