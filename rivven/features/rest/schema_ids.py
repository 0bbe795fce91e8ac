"""Schema ids of posted values.

Once a topic has a subject, the data rule `Validate` demands that each value names one of its versions. The
sender of a webhook cannot do that, so the broker names the latest JSON Schema for it. The id goes into the
header that Confluent's serializers use, and the body stays as it was sent.

The header gives no privilege: the leader checks the body against that schema, as for a Kafka producer.
"""

from __future__ import annotations

from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.features.rest.envelope import NO_HEADERS
from rivven.features.rest.request import RestRequest
from rivven.records.record import encode_headers
from rivven.rules.rule import NO_OWN_SCHEMA_ID, Validate

_ID_MAGIC, _GUID_MAGIC = b"\0", b"\1"
"""A value that names its own schema begins with one of these bytes, and no JSON text does."""

_REMEDY = (
    "put the id of one of their versions before the value, as a registry's serializer does; or POST plain"
    " JSON to /topics/TOPIC/records, which adds the id if the topic has the rule Validate and a JSON Schema"
)


def schema_id_headers(request: RestRequest, stored: str) -> bytes:
    """Returns the encoded headers for a body that is the value of one record."""
    if request.body.startswith((_ID_MAGIC, _GUID_MAGIC)):
        return NO_HEADERS
    rules = request.services.metadata.image.rules_covering(stored)
    if not any(isinstance(rule.config, Validate) for rule in rules):
        return NO_HEADERS
    registry = (request.call.realm or request.services).metadata.image.of(Subjects)
    versions = registry.live(f"{request.topic}-value")
    if not versions or (latest := registry.schema_of(versions[-1])).type != "JSON":
        return NO_HEADERS
    return encode_headers([("__value_schema_id", _GUID_MAGIC + latest.guid.bytes)])


def with_remedy(reason: str) -> str:
    """Adds what a sender can do to the reason for a refused record, if that lacks a schema id."""
    return f"{reason}; {_REMEDY}" if reason.endswith(f"value: {NO_OWN_SCHEMA_ID}") else reason
