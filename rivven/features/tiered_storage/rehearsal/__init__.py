"""Rehearses a restore beside the running cluster, and serves its records from a bucket that it only reads."""
