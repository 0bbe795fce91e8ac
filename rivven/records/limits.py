"""Limits on single records that an operator may set: key, header count and sizes (`validation` in the file).

Pure. With limits a batch is checked in Python, record by record, so large ones go to a worker process.
"""

from __future__ import annotations

from typing import NamedTuple

from rivven.records.record import RecordSpan, header_sizes, read_varint

RECORD_ERRORS_MAX = 64
"""Most record errors in one response. The client needs examples of the fault, not a copy of its batch."""


class RecordLimits(NamedTuple):
    """The operator's limits on each record. Sizes are in bytes, and None means no limit."""

    key_bytes_max: int | None = None
    key_required: bool = False
    headers_max: int | None = None
    header_key_bytes_max: int | None = None
    header_value_bytes_max: int | None = None

    @property
    def any(self) -> bool:
        return self != NO_LIMITS

    @property
    def headers(self) -> bool:
        """Whether any limit on record headers is set."""
        sizes = (self.headers_max, self.header_key_bytes_max, self.header_value_bytes_max)
        return any(size is not None for size in sizes)


NO_LIMITS = RecordLimits()


def over_limit(body: bytes, span: RecordSpan, limits: RecordLimits) -> str | None:
    """Which limit a record is over, None when it is within all."""
    if span.key_start < 0:
        if limits.key_required:
            return "a key is required (validation.key.required)"
    elif limits.key_bytes_max is not None and span.key_end - span.key_start > limits.key_bytes_max:
        return f"the key is longer than {limits.key_bytes_max} bytes"
    return _header_limit_violation(body, span, limits) if limits.headers else None


def _header_limit_violation(body: bytes, span: RecordSpan, limits: RecordLimits) -> str | None:
    if limits.headers_max is not None and read_varint(body, span.value_end)[0] > limits.headers_max:
        return f"more than {limits.headers_max} headers"
    for name_bytes, value_bytes in header_sizes(body, span):
        if limits.header_key_bytes_max is not None and name_bytes > limits.header_key_bytes_max:
            return f"a header name is longer than {limits.header_key_bytes_max} bytes"
        if limits.header_value_bytes_max is not None and value_bytes > limits.header_value_bytes_max:
            return f"a header value is longer than {limits.header_value_bytes_max} bytes"
    return None
