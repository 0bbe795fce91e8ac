"""Walks the records of one decompressed batch, and splices in their masked keys, values and headers.

A record that its producer has sealed passes with its ciphertext and its key header unchanged, or not at all.
That header exempts nothing from any rule, so forging it gains nothing.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from rivven.records.compression import INFLATE_BYTES_MAX
from rivven.records.dead_letter_signature import SEAL_HEADER, sign_headers
from rivven.records.decode_errors import InflateLimitExceeded, RecordsUnreadable
from rivven.records.job_delays import not_before_ms
from rivven.records.limits import RECORD_ERRORS_MAX
from rivven.records.sealed_values import KEY_HEADER, SealedValue, find_sealed
from rivven.rules.key_headers import unusual_field_names
from rivven.rules.masks import Growth
from rivven.rules.match_locator import MatchLocator
from rivven.rules.outcome_collector import RecordRefused, Tally
from rivven.rules.outcomes import WITHHELD_HEADER, NeedsWorker, RuleCounts
from rivven.rules.pattern_search import Watches
from rivven.rules.payloads import PayloadRules
from rivven.rules.rule import DataRule, DetectPii, MaskField, RulePlan
from rivven.rules.schema_catalog import SchemaCatalog, id_size
from rivven.rules.walk_json import TEXT_LEVELS_MAX, unescaped
from rivven.rules.walker import LOOSE_PARTS, NotUnderstood, display_name, join_fragments
from rivven_shared.job_delays import NOT_BEFORE_HEADER

if TYPE_CHECKING:
    from mypy_extensions import i64

READING: Final = 0
WRITING: Final = 1
SCANNING: Final = 2

RECORD_HEADERS_MAX: Final = 100_000
"""The most headers in one record. A header of two bytes takes a hundred bytes in memory.

Limit (Data rules): headers of a record that data rules cover. Refusal: `INVALID_RECORD` (87); on read the
record is withheld.
"""

_KEY_ID: Final = b"__key_schema_id"
_VALUE_ID: Final = b"__value_schema_id"
_SEAL: Final = SEAL_HEADER.encode()
_NOT_BEFORE: Final = NOT_BEFORE_HEADER.encode()
_KEY_HEADER: Final = KEY_HEADER.encode()
_UNUSUAL_KEY_HEADER: Final = (
    "it may hold more than a wrapped key, but the record cannot be opened without it;"
    " to let it pass, list it under `headers`"
)
_MATCH_IN_KEY_HEADER: Final = "a pattern matches in it, and the record could not be opened if it were masked"
_NULL: Final = b"\x01"
_INSPECTED_ON_LOOP: Final = 4 << 10
"""The most bytes of records that are searched for patterns on the event loop. A string full of false
positives takes 6 ms for each KiB.
"""
_FIRST_LOOK_BYTES: Final = 1024
"""The prefilter does not stop at a match, so it is tried on this much of a batch before it reads all."""
_GROWTH_ON_LOOP: Final = 4
"""On the event loop, masks may grow a batch by at most this multiple of the work budget."""


def _encode_size(size: i64) -> bytes:
    raw = size << 1
    encoded: list[int] = []
    while raw > 127:
        encoded.append(raw & 127 | 128)
        raw >>= 7
    encoded.append(raw)
    return bytes(encoded)


_SIZES: Final = [_encode_size(size) for size in range(2048)]


def _size_prefix(size: i64) -> bytes:
    return _SIZES[size] if size < 2048 else _encode_size(size)


def withheld_placeholder(text: str) -> bytes:
    """Returns the encoded key, value and headers of a withheld record's placeholder: null, null, and one
    header with this text.
    """
    fields = [_size_prefix(len(part)) + part.encode() for part in (WITHHELD_HEADER, text)]
    return _NULL + _NULL + _size_prefix(1) + b"".join(fields)


def placeholder_record(offset_delta: i64, mark: bytes) -> bytes:
    record = b"\0\0" + _size_prefix(max(offset_delta, 0)) + mark
    return _size_prefix(len(record)) + record


def _malformed_error() -> RecordsUnreadable:
    return RecordsUnreadable("the records do not fit their batch")


class RecordWalker:
    """Applies a plan's rules to the records of a batch, in one of the modes READING, WRITING and SCANNING."""

    def __init__(self, plan: RulePlan, rules: Sequence[DataRule], catalog: SchemaCatalog, way: int) -> None:
        self.tally = Tally(way == WRITING)
        self.rule = rules[0].name if rules else ""
        """The rule under which a damaged batch is counted."""
        self._names = [rule.name for rule in rules]
        self._seen: i64 = 0
        self._way = way
        self._seal_key = plan.seal_key
        self._catalog = catalog
        self._growth = growth = Growth()
        detectors = [rule for rule in rules if isinstance(rule.config, DetectPii)]
        detecting = Watches(detectors, plan.token_key, growth)
        self._keys = PayloadRules(plan, rules, catalog, self.tally, detecting, growth, True, way == WRITING)
        self._values = PayloadRules(
            plan, rules, catalog, self.tally, detecting, growth, False, way == WRITING
        )
        matchers = (self._values.watches.matcher, detecting.matcher)
        self._matchers = [matcher for matcher in matchers if matcher is not None]
        self._listed: set[bytes] | None = None
        """The names of the record headers that every mask lets through. None if there is no mask."""
        self._guards_key_header = ""
        """A mask that does not list the key header of sealed records, if there is one."""
        self._last_key_header = b""
        self._unusual_names: tuple[bytes, ...] | None = None
        """What `unusual_field_names` has returned for `_last_key_header`."""
        for rule in rules:
            config = rule.config
            if isinstance(config, MaskField):
                if KEY_HEADER not in config.headers:
                    self._guards_key_header = rule.name
                listed = {name.encode() for name in config.headers}
                self._listed = listed if self._listed is None else listed & self._listed
        self.kept: i64 = 0
        """How many records of the last batch remain after withholding."""
        self.mark = b""
        """The encoded key, value and headers of a withheld record's placeholder. If empty, a withheld record
        leaves an offset gap.
        """
        self._at: i64 = 0
        self._parts: list[bytes] = []
        self._folded: i64 = 0
        self._copied: i64 = 0
        self._grown: i64 = 0

    def begin_call(self, work_max: int | None) -> None:
        self.tally.begin_call(work_max is not None)
        self._growth.work_left = -1 if work_max is None else work_max
        self._growth.take_matches()
        self._seen = 0

    def counts(self) -> RuleCounts:
        """Returns the counts of processed records and of matches. Call it once, at the end of an
        engine call."""
        matched = self._growth.take_matches()
        return RuleCounts(self._seen, {name: matched.get(name, 0) for name in self._names})

    def walk(self, body: bytes, count: i64, work_max: int | None) -> bytes | None:
        """Returns the rewritten records, or None if all are unchanged. Raises RecordsUnreadable."""
        self.kept = count
        self._seen += count
        matches = len(body) > _FIRST_LOOK_BYTES and self._may_match(body[:_FIRST_LOOK_BYTES])
        matches = matches or self._may_match(body)
        escapes = bool(self._matchers) and b"\\" in body
        if not (self._values.always or matches or escapes):
            return None
        self._catalog.begin_batch()
        self._keys.begin_batch()
        self._values.begin_batch()
        parts: list[bytes] = []
        self._parts = parts
        self._at = self._copied = self._grown = self._folded = 0
        locator = MatchLocator(self._matchers, body, work_max is None) if matches else None
        try:
            self._walk_records(body, count, locator, escapes, work_max)
        except IndexError:
            raise _malformed_error() from None
        finally:
            if locator is not None:
                locator.close()
        if not parts:
            return None
        parts.append(body[self._copied :])
        return b"".join(parts)

    def _walk_records(
        self, body: bytes, count: i64, locator: MatchLocator | None, escapes: bool, work_max: int | None
    ) -> None:
        """Apply the rules to each of a batch's `count` records, which must fill `body` exactly. There is no
        `locator` if no pattern can match in the raw bytes.
        """
        size: i64 = len(body)
        room: i64 = INFLATE_BYTES_MAX - size if work_max is None else _GROWTH_ON_LOOP * work_max
        index: i64 = 0
        while index < count:
            start = self._at
            end = self._field_end(body, size)
            if end < 0:
                raise _malformed_error()
            # Searching raw bytes is cheap. Only a record that may match is inspected field by field.
            inspect = locator is not None and locator.begin_record(start, end)
            if escapes and not inspect:
                inspect = self._may_match_unescaped(body[start:end])
            if inspect:
                self._charge_search(end - start)
            self.tally.record = index
            try:
                if inspect or self._values.always:
                    self._walk_record(body, start, end, inspect, locator)
            except RecordRefused as refused:
                self.tally.refuse(refused)
                # One refusal rejects a written batch. The walk goes on only to report more of them.
                if self._way == WRITING and len(self.tally.refusals) >= RECORD_ERRORS_MAX:
                    return
                self._withhold(body, start, end)
            if self._grown > room:
                if work_max is not None:
                    raise NeedsWorker
                raise InflateLimitExceeded(f"the masked records are larger than {INFLATE_BYTES_MAX} bytes")
            self._at = end
            index += 1
        if self._at != size:
            raise _malformed_error()

    def _charge_search(self, size: i64) -> None:
        """Counts bytes that are about to be searched for patterns. Raises NeedsWorker."""
        if self.tally.on_loop:
            self.tally.inspected += size
            if self.tally.inspected > _INSPECTED_ON_LOOP:
                raise NeedsWorker

    def _withhold(self, body: bytes, start: i64, end: i64) -> None:
        self._drop_span(body, start, end)
        if not self.mark:
            self.kept -= 1
            return
        self._at = start
        self._skip_number(body)
        head = self._at
        self._at += 1
        self._skip_number(body)
        self._skip_number(body)
        record = body[head : self._at] + self.mark
        self._grown += self._append_part(_size_prefix(len(record)) + record) - (end - start)

    def _may_match(self, raw: bytes) -> bool:
        for matcher in self._matchers:  # noqa: SIM110
            if matcher.may_hold(raw):
                return True
        return False

    def _may_match_unescaped(self, record: bytes) -> bool:
        """Whether a pattern may match in the record once its JSON escapes are resolved."""
        for _ in range(TEXT_LEVELS_MAX + 1):  # JSON in a text has its own escapes.
            plain = unescaped(record) if b"\\" in record else record
            if len(plain) == len(record):
                return False
            for matcher in self._matchers:
                # On the event loop, no regex runs before the record has been charged.
                if matcher.candidates(plain) and (self.tally.on_loop or matcher.may_hold(plain)):
                    return True
            record = plain
        return False

    def _walk_record(
        self, body: bytes, start: i64, end: i64, inspect: bool, locator: MatchLocator | None
    ) -> None:
        head = self._at
        self._at += 1
        self._skip_number(body)
        self._skip_number(body)
        key_field = self._at
        if end - key_field == len(self.mark) and body[key_field:end] == self.mark:
            return  # An import is masked twice, and the owner's masks have left this placeholder.
        key_end = self._field_end(body, end)
        key_start = self._at
        value_field = self._at = max(key_start, key_end)
        value_end = self._field_end(body, end)
        value_start = self._at
        header_field = self._at = max(value_start, value_end)
        headers: list[tuple[bytes, bytes | None]] | None = None
        key_id: bytes | None = None
        value_id: bytes | None = None
        sealed: SealedValue | None = None
        if header_field + 1 != end or body[header_field] != 0:
            headers = self._read_headers(body, end)
            key_id, value_id = _schema_header(headers, _KEY_ID), _schema_header(headers, _VALUE_ID)
            if value_end >= 0 and (inspect or self._listed is not None):
                sealed = _sealed_value(headers, body, value_start, value_end)
        self._growth.added = 0
        self._keys.schema = self._values.schema = None
        key: bytes | None = None
        value: bytes | None = None
        if sealed is not None:
            value = self._walk_sealed(sealed, body[value_start:value_end], value_id, inspect)
        elif value_end >= 0:
            value = self._values.apply(body, value_start, value_end, value_id, inspect, locator)
        if key_end >= 0 and (inspect or self._keys.always):
            key = self._keys.apply(body, key_start, key_end, key_id, inspect)
        elif key_end >= 0 and key_id is not None and self._listed is not None:
            self._keys.identify(body, key_start, key_end, key_id)
        tail: bytes | None = None
        if headers is not None:
            tail = self._mask_headers(headers, key is not None, inspect, sealed is not None)
        if key is None and value is None and tail is None:
            return
        # The record's length prefix is known only at the end, so a slot is reserved for it.
        parts = self._parts
        self._drop_span(body, start, end)
        slot = len(parts)
        parts.append(b"")
        if key is None:
            size = self._append_part(body[head:value_field])
        else:
            size = (
                self._append_part(body[head:key_field])
                + self._append_part(_size_prefix(len(key)))
                + self._append_part(key)
            )
        if value is None:
            size += self._append_part(body[value_field:header_field])
        else:
            size += self._append_part(_size_prefix(len(value))) + self._append_part(value)
        size += self._append_part(body[header_field:end] if tail is None else tail)
        parts[slot] = _size_prefix(size)
        self._grown += size - (end - head)

    def _walk_sealed(
        self, sealed: SealedValue, value: bytes, value_id: bytes | None, inspect: bool
    ) -> bytes | None:
        """Returns the replacement for a sealed value, if any. Raises RecordRefused unless both its ciphertext
        and its key header may pass as they are.
        """
        masked, header = self._values.apply_to_sealed(sealed, value, value_id, inspect), sealed.header
        field = self.tally.field("header", KEY_HEADER)
        if inspect and self._inspect_header(_KEY_HEADER, header) != (_KEY_HEADER, header):
            raise RecordRefused(self._values.inspector.masked_by, field, _MATCH_IN_KEY_HEADER)
        if self._guards_key_header and not self._hides_nothing(header, masked or value):
            raise RecordRefused(self._guards_key_header, field, _UNUSUAL_KEY_HEADER)
        return masked

    def _hides_nothing(self, key_header: bytes, masked_value: bytes) -> bool:
        if key_header != self._last_key_header:
            self._charge_search(len(key_header))
            self._last_key_header = b""  # A worker's time limit may strike between the next lines.
            self._unusual_names = unusual_field_names(key_header)
            self._last_key_header = key_header
        names = self._unusual_names
        return names is not None and all(name in masked_value for name in names)

    def _append_part(self, part: bytes) -> i64:
        self._parts.append(part)
        return len(part)

    def _drop_span(self, body: bytes, start: i64, end: i64) -> None:
        if len(self._parts) > self._folded + LOOSE_PARTS:
            self._folded = join_fragments(self._parts, self._folded)
        if self._copied < start or not self._parts:
            self._parts.append(body[self._copied : start])
        self._copied = end

    def _read_headers(self, body: bytes, end: i64) -> list[tuple[bytes, bytes | None]]:
        headers: list[tuple[bytes, bytes | None]] = []
        count = self._read_varint(body)
        if count > RECORD_HEADERS_MAX:
            raise RecordRefused(self.rule, "header", f"the record has more than {RECORD_HEADERS_MAX} headers")
        while count > 0:
            name = self._read_field(body, end)
            if name is None:
                raise _malformed_error()
            headers.append((name, self._read_field(body, end)))
            count -= 1
        if count < 0 or self._at != end:
            raise _malformed_error()
        return headers

    def _mask_headers(
        self, headers: list[tuple[bytes, bytes | None]], new_key: bool, inspect: bool, is_sealed: bool
    ) -> bytes | None:
        if self._listed is None and not inspect:
            return None
        is_letter = self._is_signed_letter(headers, is_sealed)
        key_header_at = _last_index(headers, _KEY_HEADER) if is_sealed else -1
        kept: list[tuple[bytes, bytes | None]] = []
        delay_at = -1
        for at, (name, value) in enumerate(headers):
            # A producer can put any bytes into these headers, so they pass as schema ids only if they have
            # resolved to a schema.
            side = self._values if name == _VALUE_ID else self._keys if name == _KEY_ID else None
            if side is not None and side.schema is not None and _is_schema_id(value):
                kept.append((name, value))
            elif name == _KEY_ID and new_key:
                continue
            elif at == key_header_at or (is_letter and side is None):
                # `_walk_sealed` has checked it, or the broker wrote it, unlike a letter's schema ids.
                kept.append((name, value))
            elif name == _NOT_BEFORE:
                if delay_at >= 0 and self._listed is not None:  # Only the last one counts.
                    del kept[delay_at]
                delay_at = len(kept)
                kept.append((name, self._mask_delay_header(value, inspect)))
            elif self._listed is None or name in self._listed:
                kept.append(self._inspect_header(name, value) if inspect else (name, value))
        if kept == headers:
            return None
        if is_letter:  # A later mask must still know the broker's headers.
            kept[-1] = (_SEAL, sign_headers(self._seal_key, kept[:-1]))
        parts = [_size_prefix(len(kept))]
        for name, value in kept:
            parts += [_size_prefix(len(name)), name]
            parts += [_NULL] if value is None else [_size_prefix(len(value)), value]
        return b"".join(parts)

    def _mask_delay_header(self, value: bytes | None, inspect: bool) -> bytes | None:
        """Mask the header that delays a share group's job, without removing it: the job would then start
        early.

        A valid time stays, even if it resembles a pattern. A value that must be hidden becomes empty, which
        is not a valid time either.
        """
        if not_before_ms(value) is not None:
            return value
        if self._listed is not None and _NOT_BEFORE not in self._listed:
            return b""
        return b"" if inspect and self._inspect_header(_NOT_BEFORE, value)[1] != value else value

    def _is_signed_letter(self, headers: list[tuple[bytes, bytes | None]], is_sealed: bool) -> bool:
        """Whether the last header is a valid HMAC of the others, which proves that the broker wrote these
        headers for a dead letter.
        """
        if not self._seal_key or not headers or headers[-1][0] != _SEAL:
            return False
        # The key header is a producer's, and is checked only with a sealed value. The HMAC covers no value.
        if not is_sealed and _last_index(headers, _KEY_HEADER) >= 0:
            return False
        return hmac.compare_digest(headers[-1][1] or b"", sign_headers(self._seal_key, headers[:-1]))

    def _inspect_header(self, name: bytes, value: bytes | None) -> tuple[bytes, bytes | None]:
        inspector = self._values.inspector
        inspector.found.clear()
        try:
            new_name = inspector.text(name, "*")
            field = "*" if inspector.matched else display_name(name)
            new_value = None if value is None else inspector.text(value, field)
        except NotUnderstood as error:
            raise RecordRefused(self.rule, "header", error.problem) from None
        self.tally.take(inspector.found, "header")
        return name if new_name is None else new_name, value if new_value is None else new_value

    def _read_field(self, body: bytes, end: i64) -> bytes | None:
        stop = self._field_end(body, end)
        if stop < 0:
            return None
        start, self._at = self._at, stop
        return body[start:stop]

    def _field_end(self, body: bytes, end: i64) -> i64:
        """Read a length prefix, and return the position at which the field ends, or -1 for null."""
        size = self._read_varint(body)
        if size < -1 or self._at + max(size, 0) > end:
            raise _malformed_error()
        return -1 if size < 0 else self._at + size

    def _read_varint(self, body: bytes) -> i64:
        """Read a zigzag varint. Encodings that are longer than necessary are valid."""
        raw: i64 = 0
        shift: i64 = 0
        while shift < 70:
            byte: i64 = body[self._at]
            self._at += 1
            if shift < 35:
                raw |= (byte & 127) << shift
            elif byte & 127:
                break
            if byte < 128:
                return (raw >> 1) ^ -(raw & 1)
            shift += 7
        raise _malformed_error()

    def _skip_number(self, body: bytes) -> None:
        last = self._at + 9
        while body[self._at] > 127:
            if self._at == last:
                raise _malformed_error()
            self._at += 1
        self._at += 1


def _schema_header(headers: list[tuple[bytes, bytes | None]], wanted: bytes) -> bytes | None:
    """Returns the value of a schema id header, or b"" (malformed) if duplicates differ. Some clients use the
    first duplicate and others the last.
    """
    found: bytes | None = None
    seen = False
    for name, value in headers:
        if name == wanted:
            if seen and value != found:
                return b""
            found, seen = value, True
    return found


def _sealed_value(
    headers: list[tuple[bytes, bytes | None]], body: bytes, start: i64, end: i64
) -> SealedValue | None:
    """Returns what may be ciphertext in the value `body[start:end]`. As for the SDK, the last key header
    counts.
    """
    at = _last_index(headers, _KEY_HEADER)
    return None if at < 0 else find_sealed(headers[at][1] or b"", body[start:end])


def _last_index(headers: list[tuple[bytes, bytes | None]], wanted: bytes) -> i64:
    """Returns the index of the last header of this name, or -1."""
    at: i64 = len(headers) - 1
    while at >= 0 and headers[at][0] != wanted:
        at -= 1
    return at


def _is_schema_id(value: bytes | None) -> bool:
    return value is not None and id_size(value, 0, len(value)) > 0
