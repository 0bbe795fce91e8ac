"""The values of `ClientFailed.code` that are Rivven's own. docs/reference/python-client.md explains each.

A released code keeps its name and its meaning, while the wording of a failure may change.
"""

from __future__ import annotations

from enum import StrEnum


class FailureCode(StrEnum):
    """Rivven's own error codes, by which programs tell client failures apart.

    `ClientFailed.code` is a plain string, because it may also be Kafka's name or a newer node's code.
    """

    # The Admin API sends these.
    NO_SUCH_ROUTE = "NO_SUCH_ROUTE"
    METHOD_NOT_ALLOWED = "METHOD_NOT_ALLOWED"
    INVALID_FIELDS = "INVALID_FIELDS"
    RIGHT_MISSING = "RIGHT_MISSING"
    ERASURE_NOT_ALLOWED = "ERASURE_NOT_ALLOWED"
    KAFKA_REALM_NEEDED = "KAFKA_REALM_NEEDED"
    REALMS_DIFFER = "REALMS_DIFFER"
    NO_BUCKET = "NO_BUCKET"
    NETWORK_NOT_ALLOWED = "NETWORK_NOT_ALLOWED"
    WRONG_NODE = "WRONG_NODE"
    PRECONDITION_FAILED = "PRECONDITION_FAILED"

    # These narrow down an error code of Kafka's protocol.
    TOO_FEW_BROKERS = "TOO_FEW_BROKERS"
    TOPIC_NAME_COLLIDES = "TOPIC_NAME_COLLIDES"
    GROUP_SETTING_NEEDS_LEVEL = "GROUP_SETTING_NEEDS_LEVEL"
    SETTING_OUT_OF_BOUNDS = "SETTING_OUT_OF_BOUNDS"
    SETTING_RESERVED = "SETTING_RESERVED"

    # The client finds these itself.
    ADVERTISED_UNREACHABLE = "ADVERTISED_UNREACHABLE"
    TLS_CLOSED = "TLS_CLOSED"
    SOURCE_REGISTRY_FAILED = "SOURCE_REGISTRY_FAILED"


class FieldCode(StrEnum):
    """Why the Admin API has refused one field of a request: the values of `ClientFailed.fields`."""

    UNKNOWN_FIELD = "UNKNOWN_FIELD"
    INVALID_VALUE = "INVALID_VALUE"
