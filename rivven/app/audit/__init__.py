"""Connects the audit trail to a broker: its outputs, its signing key, its retention and its relay."""
