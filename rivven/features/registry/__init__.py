"""The schema registry's HTTP interface, which is that of Confluent's. It is imported at its first request."""
