"""The section `limits`: bounds that keep one client from harming the others."""

from __future__ import annotations

from pydantic import Field

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.settings import INT_MAX
from rivven.config.value_types import Seconds, Strict


def _kafka_default(name: str) -> int:
    """Returns the default of a Kafka setting that is a whole number, so that it need not be repeated here."""
    value = BROKER_SETTINGS[name].default
    assert isinstance(value, int)
    return value


class LimitsConfig(Strict):
    """Bounds that keep one client from harming the others."""

    max_connections: int = Field(
        default=_kafka_default("max.connections"),
        ge=1,
        le=INT_MAX,
        description="Connections in total; lowered if ulimit -n would leave too few descriptors for log "
        "files.",
    )
    max_connections_per_ip: int = Field(
        default=_kafka_default("max.connections.per.ip"),
        ge=1,
        le=INT_MAX,
        description="Connections from one address. An IPv6 /64 may have eight times as many.",
    )
    connection_timeout_secs: Seconds = Field(
        default=30.0, description="The time that a client has to authenticate after connecting."
    )
    handshake_timeout_secs: Seconds = Field(
        default=10.0, description="Time a TLS handshake or a PROXY header may take."
    )
    idle_timeout_secs: Seconds = Field(
        default=600.0, ge=1, description="A connection that is idle for this long is closed."
    )
    max_message_size: int = Field(
        default=_kafka_default("message.max.bytes"),
        ge=1024,
        le=INT_MAX,
        description="Default of the topic setting max.message.bytes: the largest record batch.",
    )
    max_batch_size: int = Field(
        default=_kafka_default("socket.request.max.bytes"),
        ge=1024,
        le=INT_MAX,
        description="The largest request, with all batches in it.",
    )
    max_key_size: int | None = Field(
        default=None, ge=0, le=INT_MAX, description="Maximum key bytes; every batch is then decoded."
    )
    rate_limit_per_ip: int | None = Field(
        default=None,
        ge=1,
        le=INT_MAX,
        description="Kafka requests per second from one address; more are delayed.",
    )
    request_memory_bytes: int = Field(
        default=_kafka_default("queued.max.request.bytes"),
        ge=1_048_576,
        description="Memory for requests in flight; connections wait when it is used up.",
    )
    response_memory_bytes: int = Field(
        default=268_435_456,
        ge=1_048_576,
        description="Memory for responses in flight; Fetch responses shrink when it is used up.",
    )
    """Pool (Connections and requests): memory for answers to fetches, in bytes. Refusal: a fetch response has
    only one batch. Setting: limits.response_memory_bytes. Share: nine tenths. Kept in: api.memory_budget,
    app.handlers."""
    cache_memory_bytes: int = Field(
        default=268_435_456,
        ge=1_048_576,
        description="Memory for the key indexes of topics used as caches, 160 bytes a key.",
    )
    """Pool (Admin API and console): memory for the keys of caches; each tenant and each root cache counts as
    one principal, in bytes. Refusal: the oldest keys are forgotten, and a get that may have missed one is
    refused (422). Setting: limits.cache_memory_bytes. Share: nine tenths. Kept in: features.caches.index."""
    requests_in_flight_per_connection: int = Field(
        default=64, ge=1, le=10_000, description="Requests of one connection that are processed concurrently."
    )
    """Limit (Requests and connections): requests in flight on a connection. Refusal: the connection is not
    read. Setting: limits.requests_in_flight_per_connection."""
