"""Schemas and batches with which one producer could unmask a field, or stop all masked readers."""

import json
import time
import tracemalloc

import pytest
import re2
from msgspec import msgpack

from rivven.errors import ErrorCode, RivvenError
from rivven.features.data_rules import rule_engine_jobs
from rivven.rules.payloads import CHECKED_JSON_BYTES_MAX
from rivven.rules.rule import DataRule, MaskField, RulePlan, TextPattern, Validate
from rivven.rules.walk_records import RECORD_HEADERS_MAX
from rivven.schemas import jobs as schema_jobs
from rivven.schemas.schema import AVRO, JSON, PROTOBUF, SchemaSource, format_of
from tests.unit.rules.harness import Rules, batch_of, prefixed, records_of


def avro(name, *aliases, type="string"):
    text = json.dumps(
        {"type": "record", "name": "O", "fields": [{"name": name, "type": type, "aliases": aliases}]}
    )
    return format_of(AVRO).shape(SchemaSource(AVRO, text))


def protobuf(name):
    text = f'syntax = "proto3"; message O {{ string {name} = 1; }}'
    return format_of(PROTOBUF).shape(SchemaSource(PROTOBUF, text))


@pytest.mark.parametrize("field", ["card", "pan", "/card", "/pan"])
def test_field_is_masked_under_the_names_that_other_schema_versions_give_it(field):
    config = MaskField(fields=(field,), mask_patterns={field: "#"})
    rules = Rules(config, shapes={1: avro("card"), 2: avro("cc", "card"), 3: avro("pan", "cc")})
    for version in (1, 2, 3):
        assert rules.masked(prefixed(version, b"\x0csecret")) == prefixed(version, b"\x02#")
    rules = Rules(config, shapes={1: protobuf("card"), 2: protobuf("pan")})
    for version in (1, 2):
        assert rules.masked(prefixed(version, b"\0\x0a\x06secret")) == prefixed(version, b"\0\x0a\x01#")


def test_field_stays_masked_although_its_name_in_another_schema_version_is_exempt():
    rules = Rules(
        MaskField(except_=("city",)),
        MaskField(fields=("/city/street",)),
        shapes={1: avro("card"), 2: avro("city", "card")},
    )
    assert rules.masked(prefixed(1, b"\x0csecret")) == prefixed(1, b"\x08****")


@pytest.mark.parametrize("value", [b"junk", b"{}", prefixed(1, b"\x7e"), prefixed(9, b"")])
def test_bad_record_causes_one_data_rule_warning(value):
    assert Rules(Validate(action="warn"), shapes={1: avro("card")}).write(batch_of(value)).warned == {"r0": 1}


def test_registry_refuses_a_schema_that_data_rules_cannot_traverse(monkeypatch):
    monkeypatch.setattr(schema_jobs.resource, "setrlimit", lambda *_: None)  # This process is no worker.
    monkeypatch.setattr(schema_jobs, "SHAPE_BYTES_MAX", 100_000)
    own_tags = """syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
    message M { int32 tags = 1; } extend google.protobuf.FieldOptions { M field_meta = 5000; }
    message O { string a = 1 [(field_meta).tags = 3]; }"""
    tagged = {f"f{number}": {"confluent:tags": ["PCI"]} for number in range(200)}
    long_paths = json.dumps({"properties": {"n" * 1000: {"properties": tagged}}})
    for source in ((PROTOBUF, own_tags, ()), (JSON, long_paths, ())):
        assert schema_jobs.parse_schema(source, False)[0] == 42201


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["json", "escapes", "indexes", "avro", "records"])
def test_many_small_masks_take_little_memory(kind):
    rules = Rules(MaskField(fields=("a",)), shapes={1: avro("a", type={"type": "array", "items": "int"})})
    values = {
        "json": lambda digit: [b'{"a":[%s0]}' % (b"%d, " % digit * 40_000)],
        "escapes": lambda digit: [b'{"a":"%s"}' % (b"\\n" * 50_000 if digit else b"****")],
        "indexes": lambda digit: [b'{"b%s.a":%d}' % (b"[10]" * 40_000, digit)],
        "avro": lambda digit: [prefixed(1, b"\x80\x80\x10" + bytes([digit]) * 2**17 + b"\0")],
        "records": lambda digit: [b'{"a":%d}' % digit] * 10_000,
    }[kind]
    batch = batch_of(*values(2))
    rules.read(batch_of(b"{}", prefixed(1, b"\0")))
    tracemalloc.start()
    try:
        masked = rules.read(batch).batches
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert masked == batch_of(*values(0))
    assert peak < 15 * len(batch)


def test_masking_a_long_text_keeps_the_escapes_around_a_match():
    around = 'é\n"' * 2_000
    rules = Rules(MaskField(patterns=(TextPattern("ssn"),)))
    masked = rules.masked(json.dumps([f"{around}123-45-6789{around}."]).encode())
    assert json.loads(masked) == [f"{around}****{around}."]


@pytest.mark.slow
def test_data_rules_treat_a_value_too_large_to_decode_as_invalid():
    rules = Rules(Validate(), shapes={1: format_of(JSON).shape(SchemaSource(JSON, "{}"))})
    assert "at most" in rules.refusal(prefixed(1, b"{}" + b" " * CHECKED_JSON_BYTES_MAX)).problem


def test_masked_read_withholds_only_the_record_with_too_many_headers():
    crowded = (None, b"{}", [("", None)] * (RECORD_HEADERS_MAX + 1))
    masked = Rules(MaskField(fields=("a",))).read(batch_of(crowded, b"{}"))
    assert [each.offset for each in records_of(masked.batches)] == [1]


@pytest.fixture
def run_job(monkeypatch):
    """Runs a worker's job, in which patterns never finish with a text that begins with `endless`."""
    match = re2.Set.Match

    def matching(patterns, text):
        while text.startswith(b"endless"):
            time.process_time()
        return match(patterns, text)

    monkeypatch.setattr(re2.Set, "Match", matching)
    monkeypatch.setattr(rule_engine_jobs, "BATCH_SECONDS_MAX", 0.2)
    monkeypatch.setattr(rule_engine_jobs, "STEP_SECONDS", 0.1)
    monkeypatch.setattr(rule_engine_jobs, "_runners", {})
    rule = DataRule("mail", ("t",), MaskField(when="write", patterns=(TextPattern("email"),)))
    return lambda work, data: rule_engine_jobs.apply_rules(
        0, msgpack.encode(RulePlan("t", (rule,))), [], work, data
    )[1]


@pytest.mark.medium
def test_batch_that_takes_too_long_to_mask_is_withheld_or_refused(run_job):
    endless, usual = batch_of(b'["endless a@b.example"]'), batch_of(b'["a@b.example"]')
    batches, withheld, *_ = run_job("read", usual + endless + usual)
    assert [each.value for each in records_of(batches)] == [b'["****"]']
    assert withheld == {"mail": 1}
    with pytest.raises(RivvenError) as refused:
        run_job("write", endless)
    assert refused.value.code == ErrorCode.MESSAGE_TOO_LARGE
