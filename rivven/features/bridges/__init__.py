"""Bridges: topics and group offsets that follow another cluster (ADR 0029)."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.features.bridges.batches", "first_unreadable", "key_events", "keys_among")
