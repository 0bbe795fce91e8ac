"""Serves metrics, health and the Admin API over HTTP. It never serves records or Kafka messages."""
