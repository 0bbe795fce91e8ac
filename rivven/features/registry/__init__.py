"""The schema registry's HTTP API, compatible with Confluent's. A broker imports it at the first request."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.features.registry.record_codec", "search_decoded", "encode_part")
