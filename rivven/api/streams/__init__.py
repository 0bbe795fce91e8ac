"""The APIs of streams groups (KIP-1071). All but `rows` is imported at first use."""
