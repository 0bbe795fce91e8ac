"""Keeps the released import path of `rivven.identity.authenticator`."""
