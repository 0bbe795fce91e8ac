"""The schema registry's HTTP API, compatible with Confluent's. A broker imports it at the first request."""
