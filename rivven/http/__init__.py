"""Serves metrics, health, the Admin API and the console over HTTP."""
