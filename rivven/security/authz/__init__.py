"""Keeps the released import path of `rivven.rights.authorizer`."""
