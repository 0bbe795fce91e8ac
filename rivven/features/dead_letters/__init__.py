"""Dead letters of share groups (KIP-1191)."""
