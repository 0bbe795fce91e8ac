"""The Admin API's routes for tenants and namespaces."""
