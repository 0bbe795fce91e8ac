"""The metadata families of tenants and namespaces. Every node must be able to apply them."""
