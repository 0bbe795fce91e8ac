"""The APIs of streams groups (KIP-1071). All but `api_table_rows` is imported at first use."""
