"""Topics as tables of DuckDB. Only `rivven_client.query` is public; these modules need the extra `query`."""
