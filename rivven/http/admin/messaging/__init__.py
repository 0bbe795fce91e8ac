"""Routes about topics, groups, transactions and source connectors."""
