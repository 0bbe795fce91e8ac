"""The section `tracing`: OpenTelemetry spans of Produce and Fetch requests."""

from __future__ import annotations

from pydantic import Field, field_validator

from rivven.config.oidc import split_url
from rivven.config.values import Address, Strict


class TracingConfig(Strict):
    """Where spans go, and how many."""

    endpoint: str | None = Field(
        default=None,
        description="The URL that takes OTLP over HTTP, usually ending in /v1/traces. "
        "It must be https unless it is on this machine. Without it, nothing is traced.",
    )
    sample_ratio: float = Field(
        default=0.01, gt=0, le=1, description="The share of requests that are traced."
    )

    @field_validator("endpoint")
    @classmethod
    def _is_private(cls, url: str | None) -> str | None:
        if url is None:
            return None
        parts = split_url(url)
        if parts.scheme != "https" and not Address(parts.hostname or "", 0).loopback:
            raise ValueError(
                "must be https unless it is on this machine, because spans name users and topics"
            )
        return url
