"""Authentication: passwords, certificates, tokens, identity providers and sessions."""
