"""Erasure of single records: orders, their work on every copy, and their certificates."""
