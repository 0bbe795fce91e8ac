"""Routes about keys and secrets: their rotation, their providers, and shredding."""
