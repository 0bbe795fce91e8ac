"""Several broker processes on one machine, as nodes of one cluster (ADR 0022)."""
