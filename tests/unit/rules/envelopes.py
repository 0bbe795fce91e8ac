"""Builds the envelopes of Connect's JsonConverter."""

import json

SECRET = "4111111111111111"
DECIMAL = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}


def struct(**fields):
    return {"type": "struct", "fields": [each | {"field": name} for name, each in fields.items()]}


def of(kind, **more):
    return {"type": kind, **more}


def envelope(schema, payload):
    return json.dumps({"schema": schema, "payload": payload}).encode()
