"""Dead letters of share groups (KIP-1191)."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.features.dead_letters.batch_builder", "dead_letters", "existing_offsets")
