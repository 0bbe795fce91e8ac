"""Tenants and their namespaces: logins, isolation, usage, audit trails and deletion."""
