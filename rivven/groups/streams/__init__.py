"""Streams groups (KIP-1071): groups of `consumer/` that hold tasks, not partitions."""
