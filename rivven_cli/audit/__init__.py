"""`rivven audit`: reads, verifies and reports on audit trails."""
