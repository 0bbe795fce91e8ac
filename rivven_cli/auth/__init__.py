"""`rivven auth`: password hashes and API tokens."""
