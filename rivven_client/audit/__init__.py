"""Searches the audit trail through the Admin API, and makes the report of who uses what."""
