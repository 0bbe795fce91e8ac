"""Whole batches: what is stored, what is refused, and what a masked reader gets."""

import pytest

from rivven.records.batch import (
    HEADER_BYTES,
    Record,
    assemble_batch,
    build_batch,
    iterate_batches,
    parse_header,
)
from rivven.records.compression import GZIP, compress
from rivven.records.limits import RECORD_ERRORS_MAX
from rivven.rules.outcomes import Finding, NeedsWorker
from rivven.rules.rule import DetectPii, MaskField, SeverityAction, TextPattern, Validate
from rivven.rules.schema_catalog import STRANGE_IDS_MAX
from rivven.schemas.shape import Shape
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.unit.rules.harness import Rules, batch_of, guid_of, prefixed, records_of, shape, token

CARD = b"4111111111111111"
SECRET = b'{"card":"%s","n":1.50}' % CARD
MASKED = b'{"card":"****","n":1.50}'
ON_READ = MaskField(fields=("card",))
ON_WRITE = MaskField(when="write", fields=("card",))
JSON = Shape("JSON", None)
PRODUCER = {"producer_id": 7, "producer_epoch": 2, "base_sequence": 40, "transactional": True}


def detect(action):
    return DetectPii((TextPattern("credit_card"),), (SeverityAction(action, "high"),))


def lasting(header):
    return header._replace(batch_length=0, crc=0)


@pytest.mark.parametrize("codec", range(5))
def test_masks_on_write_and_on_read_change_only_the_masked_bytes_of_a_batch(codec):
    batch = batch_of(SECRET, None, b"{}", SECRET, codec=codec, **PRODUCER)
    for changed in Rules(ON_WRITE).write(batch).batch, Rules(ON_READ).read(batch[:70], batch[70:]).batches:
        assert lasting(parse_header(changed)) == lasting(parse_header(batch))
        assert records_of(changed) == records_of(batch_of(MASKED, None, b"{}", MASKED))


def test_read_time_mask_does_not_change_the_stored_batch():
    assert Rules(ON_READ, Validate()).write(batch_of((b"key", SECRET, [("h", b"v")]))).batch is None


def test_withheld_records_leave_an_offset_gap_or_an_empty_batch():
    first, second = batch_of(CARD, SECRET, b"{" + CARD), batch_of(CARD, codec=GZIP, **PRODUCER)
    masked = Rules(ON_READ).read(first, second)
    assert masked.withheld == {"r0": 3}
    assert records_of(masked.batches) == [Record(1, 1001, None, MASKED, [])]
    [(_, kept), (_, empty)] = iterate_batches(masked.batches)
    assert (kept.last_offset, kept.record_count) == (2, 1)
    assert (empty.size_bytes, empty.codec, empty.producer_id, empty.is_transactional) == (61, 0, 7, True)


def test_masked_reader_may_ask_for_a_marker_in_place_of_withheld_records():
    rules, mark = Rules(ON_READ), [("rivven.withheld", b"m")]
    batch = batch_of((b"key", CARD, [("h", CARD)]), SECRET, b"{" + CARD, codec=GZIP)
    damaged = batch_of(SECRET, SECRET, **PRODUCER)[:-1] + b"x"
    masked = rules.read(batch, damaged, mark="m")
    assert masked.withheld == {"r0": 4}
    assert records_of(masked.batches) == [
        Record(0, 1000, None, None, mark),
        Record(1, 1001, None, MASKED, []),
        Record(2, 1002, None, None, mark),
        Record(1, 1000, None, None, mark),
    ]
    assert len(records_of(rules.read(batch).batches)) == 1


def test_masking_keeps_control_batches_and_drops_a_truncated_batch():
    marker = bytes(build_batch([Record(0, 0, b"\0\0\0\1", bytes(6))], control=True, **PRODUCER))
    assert Rules(ON_READ).read(marker, batch_of(SECRET)[:-1]).batches == marker


@pytest.mark.parametrize("damage", ["crc", "control", "count", "tail", "codec"])
def test_masked_read_of_a_damaged_batch_reveals_no_byte_of_its_records(damage):
    batch = batch_of(b'{"open":"%s"}' % CARD, CARD)
    header, body = parse_header(batch), batch[HEADER_BYTES:]
    damaged = {
        "crc": batch[:-2] + b"x" + batch[-1:],
        "control": batch[:22] + b"\x20" + batch[23:],
        "count": assemble_batch(header._replace(record_count=3), body),
        "tail": assemble_batch(header, body + CARD),
        "codec": assemble_batch(header._replace(attributes=GZIP), body),
    }[damage]
    masked = Rules(ON_READ).read(damaged, batch_of(SECRET))
    assert CARD not in masked.batches
    assert [record.value for record in records_of(masked.batches)] == [MASKED]
    assert masked.withheld == {"r0": parse_header(damaged).record_count}


def test_masked_read_sends_no_stray_bytes_beside_the_compressed_records():
    batch = batch_of(b"{}")
    packed = compress(GZIP, batch[HEADER_BYTES:])
    named = packed[:3] + b"\x08" + packed[4:10] + CARD + b"\0" + packed[10:]
    masked = Rules(ON_READ).read(assemble_batch(parse_header(batch)._replace(attributes=GZIP), named))
    assert CARD not in masked.batches and records_of(masked.batches) == records_of(batch)


def test_masking_turns_record_keys_into_tokens_and_keeps_only_listed_headers():
    record = (CARD, None, [("trace", b"1"), ("who", CARD), ("__value_schema_id", b"\1" + CARD)])
    listing = MaskField(when="write", fields=("card",), headers=("trace",))
    for found in Rules(listing).seen(record), Rules(listing).stored(record):
        assert (found.key, found.value, found.headers) == (token(CARD), None, [("trace", b"1")])
    clear = MaskField(fields=("card",), key="clear", headers=("trace", "who"))
    assert Rules(clear).seen(record).key == CARD
    assert Rules(clear, listing).seen(record)[2:] == (token(CARD), None, [("trace", b"1")])


def delayed(*values):
    return (None, SECRET, [(NOT_BEFORE_HEADER, value) for value in values])


@pytest.mark.parametrize("time", [b"0", b"1798514000000"])
def test_masking_keeps_the_not_before_header_of_a_delayed_job_only_if_it_is_a_valid_timestamp(time):
    for apply in Rules(ON_READ).seen, Rules(ON_WRITE).stored:
        assert apply(delayed(CARD, b"1798513000000", time))[3:] == (MASKED, delayed(time)[2])
        for odd in CARD, None, b"", b"1798514000", b"+798514000000", time + b" ":
            assert apply(delayed(time, odd)).headers == delayed(b"")[2]
    listing = MaskField(fields=("card",), headers=(NOT_BEFORE_HEADER,))
    assert Rules(listing).seen(delayed(b"soon")).headers == delayed(b"soon")[2]


def test_pii_patterns_never_change_or_refuse_the_time_of_a_delayed_job():
    patterns = (TextPattern("own", r"\d{13,}|rivven"),)
    masking, refusing = (
        Rules(DetectPii(patterns, (SeverityAction(each, "high"),))) for each in ("mask", "reject")
    )
    timed = (None, b"{}", delayed(b"1798514000000")[2])
    assert masking.stored(timed).headers == refusing.stored(timed).headers == timed[2]
    assert masking.stored(delayed(CARD)).headers == delayed(b"")[2]
    assert refusing.refusal((None, b"{}", delayed(CARD)[2]))


def test_masking_a_key_with_a_schema_tokenises_only_the_selected_fields():
    options = {"shapes": {1: JSON, 2: JSON}, "subjects": {"t-key": (1,)}}
    rules = Rules(ON_WRITE, **options)
    assert rules.stored((prefixed(1, SECRET), None)).key == prefixed(1, SECRET.replace(CARD, token(CARD)))
    assert rules.stored((prefixed(1, b'"ab"'), None)).key == prefixed(1, b'"%s"' % token(b"ab"))
    for foreign in SECRET, prefixed(2, SECRET):
        assert rules.stored((foreign, None)).key == token(foreign)
    number = (prefixed(1, b'{"card":%s}' % CARD), None)
    assert "cannot become a token" in rules.refusal(number).problem
    assert CARD not in Rules(ON_READ, **options).seen(number).key


def test_schema_id_in_a_header_takes_precedence_over_the_payload_prefix():
    avro = shape("AVRO", '{"type":"record","name":"R","fields":[{"name":"card","type":"string"}]}')
    protobuf = shape("PROTOBUF", 'syntax = "proto3"; message A {} message B { string card = 1; }')
    rules = Rules(
        MaskField(fields=("card",), mask_patterns={"card": "{token}"}), shapes={1: avro, 2: protobuf}
    )
    cases = [
        (b"\1" + guid_of(1), b"\x20" + CARD, b"\x34" + token(CARD)),
        (prefixed(1, b""), b"\x20" + CARD, b"\x34" + token(CARD)),
        (b"\1" + guid_of(2) + b"\2\2", b"\x0a\x10" + CARD, b"\x0a\x1a" + token(CARD)),
    ]
    for named, value, masked in cases:
        headers = [("__value_schema_id", named)]
        assert rules.seen((None, value, headers))[3:] == (masked, headers)
        assert rules.masked(named + value) == named + masked
        assert rules.seen((None, value, [("__value_schema_id", named + CARD)])) is None
        assert rules.seen((None, value, [*headers, ("__value_schema_id", prefixed(2, b"\0"))])) is None


def test_validate_without_a_subject_overlooks_only_a_json_schema_in_a_header():
    shapes = {1: shape("JSON", '{"required": ["id"]}'), 2: shape("AVRO", '"string"'), 3: shape("JSON", "{}")}

    def named(number, value):
        return None, value, [("__value_schema_id", prefixed(number, b""))]

    plain = Rules(Validate(), shapes=shapes, subjects={})
    assert plain.stored(named(1, b'{"other":1}')).value == b'{"other":1}'
    for record in named(1, b"no JSON"), named(2, b"\2a"), prefixed(1, b'{"id":1}'):
        assert plain.refusal(record)
    assert Rules(Validate(), shapes=shapes, subjects={"t-value": (3,)}).refusal(named(1, b'{"id":1}'))
    tagged = MaskField(when="write", tags=("PII",))
    assert Rules(Validate(), tagged, shapes=shapes, subjects={}).refusal(named(1, b'{"id":1}'))


def test_unmasked_key_keeps_its_schema_header_and_a_tokenised_key_loses_it():
    headers = [("__key_schema_id", b"\1" + guid_of(1))]
    options = {"shapes": {1: JSON}, "subjects": {}}
    clear = Rules(MaskField(fields=("card",), key="clear"), **options)
    assert clear.seen((b"{}", None, headers)).headers == headers
    assert clear.seen((b"{}", None, [("__key_schema_id", b"\1" + CARD)])).headers == []
    assert Rules(ON_READ, **options).seen((b"{}", None, headers)).headers == []


def test_data_rule_refusals_name_record_rule_and_field_but_no_value():
    schema = shape("JSON", '{"properties":{"card":{"type":"integer"}}}')
    rules = Rules(Validate(), shapes={1: schema, 2: schema}, subjects={"t-value": (1,)})
    good = prefixed(1, b'{"card":1}')
    written = rules.write(batch_of(good, prefixed(1, SECRET), None, b"{}", prefixed(2, b"{}"), good[:-1]))
    assert [(each.record, each.rule) for each in written.refusals] == [(n, "r0") for n in (1, 3, 4, 5)]
    assert "card" in written.refusals[0].message
    assert written.batch is None and CARD.decode() not in repr(written)
    assert len(rules.write(batch_of(*[b"{}"] * 100)).refusals) == RECORD_ERRORS_MAX
    with pytest.raises(NeedsWorker):
        rules.write(batch_of(good), work_max=10_000)


def test_validate_rule_without_a_schema_requires_json_values_and_accepts_any_key():
    assert Rules(Validate()).refusal((b"\0\xff", b'"lone"')) is None
    assert Rules(Validate()).refusal(b"{").problem == "it is not JSON"
    keyed = Rules(Validate(), shapes={1: shape("AVRO", '"long"')}, subjects={"t-key": (1,)})
    assert keyed.refusal((prefixed(1, b"\2"), b"{}")) is None
    assert keyed.refusal((b"plain", b"{}")).field == "key"


def test_data_rule_in_warn_mode_stores_the_record_unless_a_mask_cannot_read_it():
    written = Rules(Validate(action="warn")).write(batch_of(b"{}", b"{"))
    assert (written.refusals, [each.record for each in written.warnings]) == ([], [1])
    assert written.warned == {"r0": 1}
    assert Rules(Validate(action="warn"), ON_WRITE).refusal(b"{").rule == "r1"


def test_pii_detection_scans_values_keys_headers_and_raw_bytes():
    escaped = b'{"a":[{"note":"\\u0034%s"}]}' % CARD[1:]
    records = [escaped, (CARD, None), (None, None, [("h", CARD)]), b"paid " + CARD, b'{"%s":1}' % CARD]
    batch = batch_of(b"{}", *records)
    fields = ["/a/*/note", "key", "header h", "value", "/*"]
    warned = Rules(detect("warn")).write(batch)
    assert warned.batch is None and not warned.refusals
    assert warned.findings == {Finding("r0", each, "credit_card", "high", "warn"): 1 for each in fields}
    refusals = Rules(detect("reject")).write(batch).refusals
    assert [(each.record, each.field) for each in refusals] == list(enumerate(fields, 1))
    scanned = Rules(detect("reject")).scan(batch)
    assert (scanned.records, [each.field for each in scanned.findings]) == (6, fields)
    stored = [record[2:] for record in records_of(Rules(detect("mask")).write(batch).batch)]
    assert stored[1:] == [
        (None, b'{"a":[{"note":"****"}]}', []),
        (token(CARD), None, []),
        (None, None, [("h", b"****")]),
        (None, b"paid " + b"*" * 16, []),
        (None, b'{"****":1}', []),
    ]


def test_pii_detection_tokenises_a_key_or_refuses_the_record():
    rules = Rules(detect("mask"), shapes={1: JSON}, subjects={"t-key": (1,)})
    for plain in b"card " + CARD, SECRET:
        assert rules.stored((plain, None)).key == token(plain)
    assert rules.stored((prefixed(1, SECRET), None)).key == prefixed(1, SECRET.replace(CARD, token(CARD)))
    for broken in b'{"card":%s}' % CARD, SECRET[:-1]:
        assert rules.refusal((prefixed(1, broken), None)).field == "key"


def test_pii_detection_runs_after_masks():
    assert Rules(detect("reject"), ON_WRITE).stored((CARD, SECRET, [("h", CARD)])).value == MASKED


def test_data_rules_do_no_more_work_on_the_event_loop_than_its_budget_allows():
    bomb, small = batch_of(b"[" + b" " * 100_000 + b"]", codec=GZIP), batch_of(SECRET)
    tokens = Rules(MaskField(except_=(), mask_patterns={"/*": "{token}"}))
    growing = Rules(MaskField(except_=(), mask_patterns={"/*": "*" * 256}))
    assert Rules(ON_READ).read(small, small, work_max=1000).complete
    for call in (
        lambda: Rules(ON_READ).read(bomb, work_max=1000),
        lambda: Rules(ON_READ).read(*[small] * 10, work_max=1000),
        lambda: Rules(ON_WRITE).write(bomb, work_max=1000),
        lambda: tokens.read(batch_of(b"[" + b'"",' * 40 + b'""]'), work_max=1000),
        lambda: Rules(ON_READ).read(batch_of(*[(b"k", None)] * 40), work_max=1000),
        lambda: growing.read(batch_of(b"[" + b'"",' * 100 + b'""]'), work_max=1000),
    ):
        with pytest.raises(NeedsWorker):
            call()
    bounded = Rules(ON_READ).read(bomb, bomb, size_max=1000)
    assert len(records_of(bounded.batches)) == 1 and not bounded.complete


def test_lookups_of_unknown_schema_ids_by_data_rules_are_bounded():
    rules = Rules(ON_READ, shapes={1000: JSON})
    masked = rules.read(batch_of(*[prefixed(each, SECRET) for each in range(800, 1001)]))
    assert [record.value for record in records_of(masked.batches)] == [prefixed(1000, MASKED)]
    assert len(rules.asked) == STRANGE_IDS_MAX + 1
    rules.shapes[800] = JSON
    rules.engine.forget_unknown()
    rules.asked.clear()
    assert rules.masked(prefixed(800, SECRET)) == prefixed(800, MASKED)


def test_rule_engine_counts_what_each_rule_has_seen_and_matched_per_call():
    typo, both = MaskField(fields=("crad",)), MaskField(fields=("card", "n"))
    rules = Rules(ON_READ, typo, both, MaskField(patterns=(TextPattern("email"),)))
    batch = batch_of(SECRET, b'{"card":null,"to":"a@b.example"}', (b"key", b"{}"), None)
    for _ in range(2):
        assert rules.read(batch).counts == (4, {"r0": 2, "r1": 0, "r2": 3, "r3": 1})
    written = Rules(ON_WRITE, Validate(action="warn"), detect("warn"), ON_READ).write(batch)
    assert written.counts == (4, {"r0": 2, "r1": 0, "r2": 0})


def test_tokenising_an_entire_record_key_does_not_count_as_a_data_rule_match():
    rules = Rules(ON_READ, shapes={1: JSON}, subjects={"t-key": (1,)})
    assert rules.read(batch_of((prefixed(1, b'"ab"'), None))).counts.matched == {"r0": 0}
    assert rules.read(batch_of((prefixed(1, SECRET), None))).counts.matched == {"r0": 1}
