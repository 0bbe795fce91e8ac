"""Certificates: how they are made, read, trusted, and replaced while the broker runs."""
