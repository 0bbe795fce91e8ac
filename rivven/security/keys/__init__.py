"""Keeps the released import path of `rivven_keys.provider`."""
