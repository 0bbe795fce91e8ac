"""Logins with the JWTs of identity providers: the trusted issuers, their keys, and the verification."""
