"""Each tenant's own audit trail, in a topic that the tenant can read."""
