"""A mask of card numbers, as the Admin API takes it."""

from __future__ import annotations

CARD = "4111-1111-1111-1234"


def mask(topic, name="cards", **config):
    config = {"when": "read", "fields": ["card"], "mask_patterns": {"card": "****-{last4}"}, **config}
    return {"name": name, "topics": [topic], "type": "MaskField", "config": config}


def ok(answer):
    assert answer.status < 300, answer.text
    return answer.json
