"""The part of the metadata that holds the schema registry. Every node must be able to apply it."""
