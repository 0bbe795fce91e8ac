"""Logins through a password provider, such as LDAP. `identity.password_provider` is its interface."""
