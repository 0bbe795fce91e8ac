"""Connects keys and secrets to a broker: encryption at rest, and the operations of `rivven keys`."""
