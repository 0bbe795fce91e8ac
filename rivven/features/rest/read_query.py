"""Checks the query string of a read."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from rivven.api.offsets import EARLIEST, LATEST
from rivven.config.settings import INT_MAX
from rivven.config.timestamps import check_milliseconds, parse_timestamp
from rivven.features.rest.cursor import Cursor, decode_cursor
from rivven.features.rest.errors import BAD_PAYLOAD, refusal
from rivven.records.record import INT64_MAX

DEFAULT_LIMIT = 500

LIMIT_MAX = 10_000
"""Limit (Admin API): `limit` of a read, in records. Refusal: 422."""

WAIT_SECONDS_MAX = 8
"""A call to another node ends after 10 seconds.

Limit (Admin API): `wait` of a read of records, in seconds. Refusal: 422.
"""

_STARTS = ("from", "cursor", "offset")


class ReadQuery(NamedTuple):
    """What a read asks for. It starts at `cursor`, or else at `offset`, or else at `timestamp`."""

    cursor: Cursor | None
    offset: int | None
    timestamp: int
    """As in ListOffsets: a time, `EARLIEST` or `LATEST`."""
    partition: int | None
    limit: int
    wait_s: float


def parse_read_query(query: Mapping[str, bytes], now_ms: int) -> ReadQuery:
    """Raises the 422 problem, which names the parameter."""
    if len(starts := [name for name in _STARTS if name in query]) > 1:
        raise refusal(
            BAD_PAYLOAD, f"query.{' and query.'.join(starts)}: each says where to start, so give only one"
        )
    if "offset" in query and "partition" not in query:
        raise refusal(BAD_PAYLOAD, "query.offset: it needs partition")

    def parsed[T](name: str, parse: Callable[[str], T], default: T) -> T:
        try:
            return parse(query[name].decode(errors="replace")) if name in query else default
        except (ValueError, OverflowError) as error:
            raise refusal(BAD_PAYLOAD, f"query.{name}: {error}") from None

    asked = ReadQuery(
        cursor=parsed("cursor", decode_cursor, None),
        offset=parsed("offset", partial(_whole_number, 0, INT64_MAX), None),
        timestamp=parsed("from", partial(_timestamp, now_ms), EARLIEST),
        partition=parsed("partition", partial(_whole_number, 0, INT_MAX), None),
        limit=parsed("limit", partial(_whole_number, 1, LIMIT_MAX), DEFAULT_LIMIT),
        wait_s=parsed("wait", _seconds, 0.0),
    )
    if asked.cursor is None or asked.partition is None:
        return asked
    if asked.cursor.partition not in (None, asked.partition):
        raise refusal(BAD_PAYLOAD, f"query.partition: the cursor reads partition {asked.cursor.partition}")
    return asked._replace(cursor=asked.cursor.narrowed(asked.partition))


def _whole_number(lowest: int, highest: int, text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,19}", text) or not lowest <= int(text) <= highest:
        raise ValueError(f"write a whole number from {lowest} to {highest}")
    return int(text)


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text) or float(text) > WAIT_SECONDS_MAX:
        raise ValueError(f"write a number of seconds from 0 to {WAIT_SECONDS_MAX}")
    return float(text)


def _timestamp(now_ms: int, text: str) -> int:
    special = {"earliest": EARLIEST, "latest": LATEST}
    if text in special:
        return special[text]
    if re.fullmatch(r"[0-9]{1,30}", text):
        check_milliseconds(int(text))  # Its advice is better than the general one.
    # This leaves out the names of time zones, which `parse_timestamp` would search for on the disk.
    if re.fullmatch(r"[0-9A-Za-z:.@+-]{1,64}", text):
        with suppress(ValueError):
            return parse_timestamp(text, now_ms)
    raise ValueError("write earliest, latest, or a time such as 15m, 2026-01-31T12:00:00Z or 1769860800000")
