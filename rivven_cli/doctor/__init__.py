"""`rivven doctor`: finds out why a client cannot work."""
