"""The type aliases that several parts of the client share."""

PartitionByName = tuple[str, int]
"""A topic's name and a partition's number. `TopicPartition` is librdkafka's class for the same."""
