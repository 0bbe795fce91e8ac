"""Sealed segments: their format, reading them, and re-encryption. The keys come from `rivven.keys`."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.log.encryption.reencryption_jobs", "reencrypt_part")
