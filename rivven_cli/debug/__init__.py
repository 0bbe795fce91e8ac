"""`rivven debug`: support bundles and log levels."""
