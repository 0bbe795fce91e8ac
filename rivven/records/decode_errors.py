"""The errors for a batch whose CRC is right, but whose records do not decode: the client has sent them so.

A reader of the log keeps the bytes and skips the records. Validation of a produce request answers
INVALID_RECORD. Damage on disk is a different error, `batch.CorruptBatch`.
"""

from __future__ import annotations

from rivven.errors import ErrorCode, RivvenError


class RecordsUnreadable(RivvenError):
    """Client data that does not parse although the CRC of its batch is right."""

    code = ErrorCode.INVALID_RECORD


class InflateLimitExceeded(RecordsUnreadable):
    """Compressed records that inflate to more than the named limit; nothing above the limit was allocated."""

    code = ErrorCode.MESSAGE_TOO_LARGE


class CodecUnknown(RecordsUnreadable):
    """A codec number that the format does not define (5-7)."""

    code = ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
