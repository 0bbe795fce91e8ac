"""Who somebody is: passwords, certificates, tokens, identity providers and sessions."""
