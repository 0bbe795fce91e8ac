"""API tokens: their format, their authentication, their owners and their management."""
