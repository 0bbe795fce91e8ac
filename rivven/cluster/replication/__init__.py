"""Copies of partitions in a cluster: the rules of leaders and followers, and their drivers."""
