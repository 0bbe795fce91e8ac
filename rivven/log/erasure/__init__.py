"""Removes listed records from segments and uploaded pieces. It never learns whose they are."""
