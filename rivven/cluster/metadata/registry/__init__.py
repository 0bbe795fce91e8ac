"""The metadata family of the schema registry. Every node must be able to apply it."""
