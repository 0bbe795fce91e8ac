"""Searches the audit trail through the Admin API, and makes the report of who uses what.

A *gap* is a time for which an audit trail proves nothing about some kinds of events.
"""
