"""`rivven tls`: makes, shows and checks certificates."""
