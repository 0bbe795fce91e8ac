"""Tiered storage and the backup: records and metadata in an S3 bucket (ADR 0030)."""
