"""Finds people's records, and orders their erasure by offset. The broker never learns whose they are."""
