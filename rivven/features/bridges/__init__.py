"""Bridges: topics and group offsets that follow another cluster (ADR 0029)."""
