"""Data rules: masks, validation and PII detection. A broker loads the engine only once a topic has a rule."""

from rivven.workers.registry import register_jobs

register_jobs("rivven.features.data_rules.rule_engine_jobs", "apply_rules", "schema_shape")
