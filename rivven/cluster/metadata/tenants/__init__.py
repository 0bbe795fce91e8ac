"""The parts of the metadata that hold tenants and namespaces. Every node must be able to apply them."""
