"""Routes about the audit trail: searches, the report, and the list of trails."""
