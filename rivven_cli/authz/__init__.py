"""`rivven authz`: explains decisions about rights, and tries rules offline."""
