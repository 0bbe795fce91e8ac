"""Rules on write at a bridge's target, and records that they change."""

import json

from tests.shipped.tenants import api_of

CARD = "4111-1111-1111-1111"
ORDER, PLAIN = json.dumps({"card": CARD}), '{"n":1}'


def mask(topic, **config):
    config = {"fields": ["card"], "when": "write", **config}
    return {"name": "cards", "topics": [topic], "type": "MaskField", "config": config}


def put_rules(site, *rules):
    return api_of(site.node, site.account).put("/v1/rules", {"rules": rules})["warnings"]
