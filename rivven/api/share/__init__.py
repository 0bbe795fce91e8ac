"""The APIs of share groups (KIP-932). Only `rows` is imported before a client uses one."""
