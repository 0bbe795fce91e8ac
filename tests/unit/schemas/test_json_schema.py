"""Checking JSON Schemas and payloads, their identity and their tags."""

import json
import socket
import subprocess
import sys

import pytest

from rivven.rules.check_json import JsonChecker, mask_warnings
from rivven.rules.rule import MaskField
from rivven.rules.walker import NotUnderstood
from rivven.schemas.json.documents import DRAFTS
from rivven.schemas.json.format import decode, encode, incompatibilities, parse, shape
from rivven.schemas.schema import InvalidSchema, InvalidValue, SchemaSource

pytestmark = pytest.mark.medium


def source(schema, references=()):
    return SchemaSource("JSON", json.dumps(schema), tuple((n, json.dumps(s)) for n, s in references))


def refusal(schema, payload):
    with pytest.raises(NotUnderstood) as refused:
        JsonChecker(shape(schema)).check(payload)
    return refused.value.field, refused.value.problem


def test_json_schema_identity_ignores_whitespace_and_when_normalised_member_order():
    one = SchemaSource("JSON", '{ "type": "number",\n "maximum": 1.50, "title": "é" }')
    other = SchemaSource("JSON", '{"title":"\\u00e9","maximum":1.50,"type":"number"}')
    assert parse(one, False).text == '{"type":"number","maximum":1.50,"title":"é"}'
    assert parse(one, False).identity != parse(other, False).identity
    assert parse(one, True) == parse(other, True) == parse(one._replace(text=parse(one, True).text), False)


@pytest.mark.parametrize("pattern", ["^(?!b)a", r"(a)\1", "(?<=a)a"])
def test_json_schema_with_a_backtracking_pattern_is_registered_and_checked(pattern):
    of_text, of_names = (
        source({"pattern": pattern}),
        source({"patternProperties": {pattern: {"type": "null"}}}),
    )
    for schema in (of_text, of_names):
        assert json.loads(parse(schema, False).text) == json.loads(schema.text)
        JsonChecker(shape(schema)).check(b"{}")
        assert mask_warnings(schema, MaskField(fields=("aa",))) == []
    assert "pattern" in refusal(of_text, b'"b"')[1]
    assert "type" in refusal(of_names, b'{"aa":1}')[1]
    assert encode(of_text, "aa") == b'"aa"'
    with pytest.raises(InvalidValue, match="pattern"):
        encode(of_text, "b")
    reader = source(json.loads(of_names.text) | {"properties": {"aa": {"type": "string"}}})
    assert incompatibilities(reader, of_names, False)


COSTLY = "^(?!b)(a|a(?=a))*$"


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        ({"pattern": COSTLY}, "a" * 60 + "c"),
        ({"not": {"pattern": COSTLY}}, "a" * 60 + "c"),
        ({"patternProperties": {COSTLY: False}}, {"a" * 60 + "c": 1}),
    ],
)
def test_string_that_exhausts_the_step_limit_of_a_json_schema_pattern_is_refused(schema, value):
    assert "steps of backtracking" in refusal(source(schema), json.dumps(value).encode())[1]


@pytest.mark.parametrize(
    ("pattern", "good", "bad"),
    [
        (r"^[^\0\b]\0$", "a\0", "\b\0"),
        (r"^a[^]$|[]", "a\n", "a"),
        (r"^{\w+}]$", "{a}]", "a"),
        (r"^\<[\12\cI]\>$", "<\n>", "\n"),
        (r"^\ud83d\ude00[^\ud800-\udfff]$", "\U0001f600a", "aa"),
        (r"^(?<q>['`])a\k<q>1$", "'a'1", "'a`1"),
        (r"^(?!0)\d[\w]$", "1a", "\u0663a"),
        (r"^.{2,65535}$", "ab", "a"),
    ],
)
def test_json_schema_patterns_follow_ecma_262(pattern, good, bad):
    of_text = source({"pattern": pattern})
    of_names = source({"patternProperties": {pattern: True}, "additionalProperties": False})
    assert json.loads(parse(of_text, False).text) == {"pattern": pattern}
    for schema, taken, refused in (of_text, good, bad), (of_names, {good: 1}, {bad: 1}):
        JsonChecker(shape(schema)).check(json.dumps(taken).encode())
        refusal(schema, json.dumps(refused).encode())


def test_json_schema_ref_resolves_through_a_pattern_properties_key():
    schema = {"patternProperties": {r"\d": {"type": "null"}}, "items": {"$ref": r"#/patternProperties/\d"}}
    assert refusal(source(schema), b"[1]")[0] == "/0"


@pytest.mark.parametrize("own", [DRAFTS[4], DRAFTS[2020]])
@pytest.mark.parametrize("meta", [*DRAFTS.values(), "https://json-schema.org/draft-07/schema"])
def test_json_meta_schema_can_be_used_without_a_registered_reference(own, meta):
    form = {"$schema": own, "properties": {"layout": {"$ref": meta}}}
    JsonChecker(shape(source(form))).check(b'{"layout":{"not":{"type":"string"}}}')
    assert refusal(source(form), b'{"layout":{"not":{"type":5}}}')[0].startswith("/layout/not")
    assert incompatibilities(source(form | {"title": "new"}), source(form), False) == []


@pytest.mark.parametrize("pattern", [r"^[\w-\.]+@b$", r"^[.-\w]+\@b$", r"^\w-\w\.[a-z]@b$", r"^\w\-\w.c@b$"])
def test_hyphen_next_to_a_character_class_in_a_json_schema_pattern_is_literal(pattern):
    schema = source({"pattern": pattern})
    assert json.loads(parse(schema, False).text) == {"pattern": pattern}
    JsonChecker(shape(schema)).check(b'"a-b.c@b"')
    assert "pattern" in refusal(schema, b'"a/b.c@b"')[1]


@pytest.mark.parametrize("draft", DRAFTS.values())
def test_each_json_schema_draft_validates_schemas_and_payloads(draft):
    schema = source({"$schema": draft, "properties": {"a": {"minimum": 1}}})
    assert decode(schema, encode(schema, {"a": 1})) == {"a": 1}
    with pytest.raises(InvalidValue, match="field /a: it breaks the schema's minimum"):
        encode(schema, {"a": 0})
    with pytest.raises(InvalidSchema, match="#/properties/a/minimum"):
        parse(source({"$schema": draft, "properties": {"a": {"minimum": "1"}}}), False)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("{", "no JSON"),
        ("[]", "neither an object"),
        ('{"title": "\\ud800"}', "no JSON"),
        ('{"maximum": 1e999999999}', "no JSON"),
        ('{"type": "text"}', "#/type"),
        ('{"pattern": "(a"}', "regex"),
        ('{"$ref": "#/definitions/none"}', "leads to no schema"),
        ('{"$ref": "https://json-schema.org/draft/2020-12/meta/none"}', "opens no URL"),
        ('{"$ref": "#"}', "loop"),
        ('{"anyOf": [{"not": {"$ref": "#"}}]}', "loop"),
        ('{"items":' * 65 + "{}" + "}" * 65, "64 levels"),
    ],
)
def test_invalid_json_schema_is_refused_with_its_reason(text, why):
    with pytest.raises(InvalidSchema, match=why):
        parse(SchemaSource("JSON", text), False)


def test_json_schema_references_open_no_url_or_file(tmp_path):
    file = tmp_path / "never.json"
    file.write_text("false")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        for address in (f"http://127.0.0.1:{server.getsockname()[1]}/schema.json", file.as_uri()):
            for schema in ({"$ref": address}, {"$id": address, "items": {"$ref": "other.json"}}):
                with pytest.raises(InvalidSchema, match="opens no URL and no file"):
                    parse(source(schema), False)
            for schema in ({"$schema": address}, {"items": {"$id": "inner", "$schema": address}}):
                assert encode(source(schema), [1]) == b"[1]"
            assert encode(source({"$ref": address}, [(address, {"$schema": address})]), 1) == b"1"
        with pytest.raises(BlockingIOError):
            server.accept()


@pytest.mark.parametrize("own", [{}, {"$id": "https://example.invalid/a/b.json"}, {"$id": "urn:shop:order"}])
@pytest.mark.parametrize("name", ["money.json", "./common/my money", "https://example.invalid/money"])
def test_json_schema_reference_is_found_by_its_name_under_any_id(own, name):
    money = {"definitions": {"amount": {"$ref": "positive"}}}
    schema = own | {"properties": {"total": {"$ref": f"{name}#/definitions/amount"}}}
    assert (
        refusal(source(schema, [("positive", {"minimum": 0}), (name, money)]), b'{"total":-1}')[0] == "/total"
    )


ORDER = source(
    {
        "properties": {
            "items": {"items": {"properties": {"count": {"type": "integer"}}, "required": ["sku"]}},
            "by_owner": {"additionalProperties": {"enum": [1]}},
            "buyer": {"anyOf": [{"type": "null"}, {"properties": {"age": {"maximum": 150}}}]},
            "code": {"pattern": "^(a+)+$"},
        },
        "additionalProperties": False,
    }
)


@pytest.mark.parametrize(
    ("payload", "field", "why"),
    [
        (b'{"items":[{"sku":1},{"sku":1,"count":"4242"}]}', "/items/1/count", "type, which is integer"),
        (b'{"items":[{"count":4242}]}', "/items/0/sku", "required"),
        (b'{"by_owner":{"4242":4242}}', "/by_owner/*", "enum"),
        (b'{"buyer":{"age":4242}}', "/buyer/age", "maximum"),
        (b'{"colour":4242}', "/colour", "additionalProperties"),
        (b'{"4242":1}', "/*", "additionalProperties"),
        (b'{"code":"' + b"a" * 100 + b'4242"}', "/code", "pattern"),
        (b'{"code":"4242","\\u0063ode":"a"}', "", "same name twice"),
        (b'{"code":NaN}', "", "no JSON"),
        (b'{"code":4242e4242}', "", "too large"),
        (b'{"code":"\\ud800"}', "", "no Unicode"),
        (b'{"code":"4242\xff"}', "", "no JSON"),
        (b"[" * 65 + b"]" * 65, "", "64 levels"),
    ],
)
def test_json_validation_error_names_the_field_and_never_the_value(payload, field, why):
    named, problem = refusal(ORDER, payload)
    assert named == field and why in problem and "4242" not in problem


HOSTILE = r"""
import json, resource
resource.setrlimit(resource.RLIMIT_DATA, (2**29, 2**29))
resource.setrlimit(resource.RLIMIT_CPU, (30, 30))
from rivven.schemas.json.format import encode, parse, shape
from rivven.schemas.schema import *

def source(schema):
    return SchemaSource("JSON", schema if isinstance(schema, str) else json.dumps(schema))

def chain(level, count, last=True):
    levels = {f"d{n}": level({"$ref": f"#/definitions/d{n + 1}"}) for n in range(count)}
    return {"$ref": "#/definitions/d0", "definitions": levels | {f"d{count}": last}}

for schema in (
    '{"not":' * 60_000 + "{}" + "}" * 60_000,
    chain(lambda below: {"allOf": [below, dict(below)]}, 30),
    chain(lambda below: below, 5_000),
    {"pattern": "((a{1000}){1000}){1000}"},
    {"anyOf": [{"pattern": f"\\p{{L}}{{250}}{n}"} for n in range(900)]},
):
    try:
        parse(source(schema), False)
    except InvalidSchema:
        print("refused")

branch = {"properties": {"x": {"$ref": "#"}}}
try:
    encode(source({"type": "object", "anyOf": [branch, branch]}), json.loads('{"x":' * 60 + "1" + "}" * 60))
except InvalidValue:
    print("refused")
wide = chain(lambda below: {"properties": {"a": below, "b": below}}, 50, {"confluent:tags": ["PII"]})
print(sorted(field.name for field in shape(source(wide)).tagged if not field.identity))
print(parse(source(chain(lambda below: {"items": below}, 9_000)), False).text[:1])
"""


@pytest.mark.slow
def test_hostile_json_schemas_finish_within_memory_and_time_limits():
    done = subprocess.run([sys.executable, "-c", HOSTILE], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["refused"] * 6 + ["['a', 'b']", "{"], done.stderr


def test_json_schema_tags_are_found_by_pointer_and_in_recursion_by_name():
    tagged = {"type": "string", "confluent:tags": ["PII"]}
    person = {"properties": {"mail": tagged, "boss": {"$ref": "#/definitions/person"}}}
    schema = {
        "properties": {
            "cards": {"items": {"oneOf": [{"$ref": "card"}, {"type": "null"}]}},
            "a/b": {"$ref": "#/definitions/person"},
        },
        "definitions": {"person": person},
    }
    assert shape(source(schema, [("card", {"properties": {"number": tagged}})])).tagged == (
        ("", "mail", ("PII",)),
        ("/a~1b/mail", "mail", ("PII",)),
        ("/cards/*/number", "number", ("PII",)),
    )


def test_mask_that_would_violate_the_json_schema_is_reported():
    properties = {
        "card": {"pattern": "^[0-9]+$", "confluent:tags": ["PCI"]},
        "mail": {"format": "email"},
        "note": {"type": "string", "maxLength": 10},
        "buyer": {"properties": {"age": {"minimum": 18}, "tier": {"enum": ["a"]}, "debt": {"minimum": 0}}},
        "clear": {"minLength": 9},
    }
    mask = MaskField(fields=("mail", "note", "buyer"), tags=("PCI",), mask_patterns={"mail": "x@{domain}"})
    assert mask_warnings(source({"properties": properties}), mask) == [
        "the mask of /buyer/age breaks the schema's minimum",
        "the mask of /buyer/tier breaks the schema's enum",
        "the mask of /card breaks the schema's pattern",
    ]
