"""Caches: compacted topics that HTTP clients read and write by key."""
