"""`rivven tenant`: manages tenants and their identity providers."""
