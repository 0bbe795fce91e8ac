"""The APIs of share groups (KIP-932). Only `api_table_rows` is imported before a client uses one."""
