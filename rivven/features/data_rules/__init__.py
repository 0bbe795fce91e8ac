"""Enforces rules on data for the topic handle. A broker imports this package only once a topic has a rule."""
