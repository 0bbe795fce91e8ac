"""Reads what a collector of OpenTelemetry has received."""

from __future__ import annotations


def attributes(span):
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in span.attributes}
