"""The Admin API's routes for data rules and PII scans."""
