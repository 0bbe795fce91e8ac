"""Data rules: masks, validation and PII detection. A broker loads the engine only once a topic has a rule."""
