"""The registry of health checks: it finds them, runs them for a reader, and counts their findings."""
