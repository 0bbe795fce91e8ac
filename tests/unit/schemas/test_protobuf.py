"""Protobuf schemas: identity, printing, compatibility, values for people, and hostile texts."""

import base64

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from rivven.schemas.protobuf import compiler, files
from rivven.schemas.protobuf.format import decode, encode, formatted, incompatibilities, parse, shape
from rivven.schemas.schema import PROTOBUF, SCHEMA_BYTES_MAX, InvalidSchema, InvalidValue, SchemaSource

pytestmark = pytest.mark.slow  # Every text starts the compiler.


def source(text, *references):
    return SchemaSource(PROTOBUF, text, references)


def three(text, *references):
    return source(f'syntax = "proto3"; {text}', *references)


def descriptor_of(schema):
    return FileDescriptorProto.FromString(base64.b64decode(formatted(schema, "serialized")))


MONEY = ("shop/money.proto", 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }')
PROTO3 = r"""syntax = "proto3"; // import "nothing.proto";
package shop.v1;
import "shop/money.proto"; import public "google/type/date.proto"; import "confluent/meta.proto";
import "confluent/type/decimal.proto"; import "google/protobuf/empty.proto";
option java_package = "a\"b\\c\nü"; option optimize_for = SPEED;
message Order {
  option (confluent.message_meta).doc = "an order";
  reserved 20 to 22, 30, 100 to max; reserved "old";
  message First {}
  map<string, Line> lines = 9;
  message Line { sint32 count = 1 [json_name = "n", deprecated = true]; }
  oneof payment {
    string card = 2 [(confluent.field_meta).tags = "PCI", (confluent.field_meta).tags = "PII"];
    Money cash = 1 [(confluent.field_meta) = {params: [{key: "b", value: "1"}, {key: "a", value: "2"}]}];
  }
  map<int32, State> states = 3;
  message Last { repeated int32 numbers = 1 [packed = false]; }
  optional google.type.Date day = 4; confluent.type.Decimal total = 5;
  enum State { option allow_alias = true; NEW = 0; DONE = 5; OVER = 5; ODD = -1; reserved 7 to max; }
}
service Orders {
  rpc Watch (stream Order) returns (stream google.protobuf.Empty) { option deprecated = true; } }
"""
PROTO2 = r"""import "google/protobuf/descriptor.proto";
extend google.protobuf.FieldOptions { repeated double weight = 50000; }
message Old {
  required string name = 1 [default = "a\tü\"", (weight) = 1.5, (weight) = -inf];
  optional bytes raw = 2 [default = "\000\377'"]; optional double ratio = 3 [default = -inf];
  message Before {}
  repeated group Part = 4 { optional Kind kind = 5 [default = B]; }
  message After {}
  oneof choice { group Pick = 6 { required int32 n = 7; } bool no = 8; }
  enum Kind { A = 3; B = 1; }
  extensions 100 to 199, 300 to max;
}
extend Old { optional string note = 100; }
"""
EDITION = """edition = "2023"; option features.field_presence = IMPLICIT;
message New { reserved gone; int32 a = 1 [features.field_presence = EXPLICIT];
New b = 2 [features.message_encoding = DELIMITED]; }"""


@pytest.mark.parametrize("text", [PROTO3, PROTO2, EDITION], ids=["proto3", "proto2", "edition"])
def test_protobuf_descriptor_is_printed_as_text_with_the_same_identity_and_indexes(text):
    schema = source(text, MONEY)
    as_text = parse(schema, False)
    as_descriptor = parse(source(formatted(schema, "serialized"), MONEY), False)
    assert as_text.text == text
    assert (
        as_descriptor.identity == as_text.identity == parse(source(as_descriptor.text, MONEY), False).identity
    )
    normal = parse(schema, True)
    assert parse(source(normal.text, MONEY), False) == parse(source(normal.text, MONEY), True) == normal
    for printed in as_descriptor.text, normal.text:
        again = source(printed, MONEY)
        assert incompatibilities(again, schema, False) == incompatibilities(schema, again, False) == []
        assert [at for at, _ in shape(again).table[1]] == [at for at, _ in shape(schema).table[1]]
        assert set(shape(again).tagged) == set(shape(schema).tagged)


def test_printing_a_protobuf_descriptor_loses_nothing():
    schema = source(PROTO2)
    assert descriptor_of(source(parse(schema, False).identity)) == descriptor_of(schema)


def test_protobuf_identity_includes_tags_and_unless_normalized_field_order():
    one, other = three("message A { int32 a = 1; A b = 2; }"), three("message A { .A b = 2; int32 a = 1; }")
    tagged = three('message A { int32 a = 1 [(confluent.field_meta).tags = "PII"]; A b = 2; }')
    assert parse(one, False).identity != parse(other, False).identity
    assert parse(one, True) == parse(other, True) != parse(tagged, True)
    assert parse(one, True).text == 'syntax = "proto3";\n\nmessage A {\n  int32 a = 1;\n  .A b = 2;\n}\n'
    assert {(each.identity, each.tags) for each in shape(tagged).tagged} == {
        ("A#1", ("PII",)),
        ("A.a", ("PII",)),
    }


def test_protobuf_map_as_the_java_client_writes_it_is_recognised_as_a_map():
    spelled = three(
        "message A { repeated .A.SizesEntry sizes = 1;"
        " message SizesEntry { option map_entry = true; string key = 1; int32 value = 2; } }"
    )
    assert (
        parse(spelled, False).identity
        == parse(three("message A { map<string, int32> sizes = 1; }"), False).identity
    )
    assert decode(spelled, encode(spelled, {"sizes": {"x": 1}})) == {"sizes": {"x": 1}}


def test_protobuf_references_may_be_descriptors_and_have_any_name():
    money = ("../../a b=c:d.proto", formatted(source(MONEY[1]), "serialized"))
    schema = three(f'import "{money[0]}"; message A {{ shop.Money m = 1; }}', money)
    assert list(descriptor_of(schema).dependency) == [money[0]]
    assert decode(schema, encode(schema, {"m": {"cents": 5}})) == {"m": {"cents": "5"}}


@pytest.mark.parametrize(
    ("writer", "reader", "expected"),
    [
        ("int32 a = 1; string b = 2;", "bool x = 1; repeated bytes b = 2; A c = 3;", ""),
        ("int32 a = 1; fixed32 b = 2;", "E a = 1; enum E { Z = 0; }", ""),
        ("int32 a = 1;", "sint32 a = 1;", "FIELD_SCALAR_KIND_CHANGED at #/A/1: the field A.a is int32"),
        ("bytes a = 1;", "A a = 1;", "FIELD_KIND_CHANGED at #/A/1"),
        ("map<string, A> a = 1;", "map<int32, A> a = 1;", "has a key that is string"),
        ("map<string, int32> a = 1;", "map<string, int64> b = 1;", ""),
        ("map<string, int32> a = 1;", "", ""),
        ("message B {} B a = 1;", "message B {} A a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
        ("message B { message C {} }", "", "MESSAGE_REMOVED at #/A/B"),
        ("optional int32 a = 1;", "repeated int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
        ("repeated int64 a = 1;", "int64 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
        ("int64 a = 1; repeated string b = 2;", "repeated int64 a = 1; string b = 2;", ""),
        ("int32 a = 1;", "optional int32 a = 1;", ""),
        ("int32 a = 1;", "oneof o { int32 a = 1; int32 b = 2; }", ""),
        (
            "int32 a = 1; int32 b = 2;",
            "oneof o { int32 a = 1; int32 b = 2; }",
            "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
        ),
        (
            "int32 a = 1; oneof p { int32 b = 2; }",
            "oneof o { int32 a = 1; int32 b = 2; }",
            "TO_EXISTING_ONEOF",
        ),
        ("oneof o { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; }", "ONEOF_FIELD_REMOVED at #/A/2"),
        ("oneof p { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; int32 b = 2; }", ""),
        ("oneof p { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; }", "ONEOF_FIELD_REMOVED at #/A/2"),
        ("oneof o { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; } int32 b = 2;", ""),
        (
            "oneof o { int32 a = 1; } oneof p { int32 b = 2; }",
            "oneof o { int32 a = 1; int32 b = 2; }",
            "FIELD_MOVED_TO_EXISTING_ONEOF at #/A/o",
        ),
    ],
)
def test_protobuf_incompatibility_names_the_field_and_the_rule(writer, reader, expected):
    found = incompatibilities(three(f"message A {{ {reader} }}"), three(f"message A {{ {writer} }}"), False)
    assert [expected in each for each in found] == ([True] if expected else []), found


def test_protobuf_compatibility_checks_required_fields_packages_and_imported_messages():
    without, having = (
        source("package a; message A {}"),
        source("package a; message A { required int32 n = 1; }"),
    )
    assert [each.split()[0] for each in incompatibilities(having, without, False)] == ["REQUIRED_FIELD_ADDED"]
    assert [each.split()[0] for each in incompatibilities(without, having, False)] == [
        "REQUIRED_FIELD_REMOVED"
    ]
    [problem] = incompatibilities(source("package b; message A {}"), without, False)
    assert problem == "PACKAGE_CHANGED at #/: the package is 'a' for the writer and 'b' for the reader"
    text = 'import "shop/money.proto"; message A { shop.Money m = 1; }'
    changed = (MONEY[0], MONEY[1].replace("int64", "double"))
    [problem] = incompatibilities(three(text, changed), three(text, MONEY), False)
    assert problem.startswith("FIELD_SCALAR_KIND_CHANGED at #/Money/1: the field Money.cents")


def test_protobuf_edition_features_count_as_the_labels_and_groups_of_proto2():
    def rules(reader, writer):
        return [each.split(":")[0] for each in incompatibilities(reader, writer, False)]

    def edition(option, text="", number=""):
        fields = f"message B {{}} B b = 1; string s = 2 {text}; {number} int32 n = 3; map<string, B> m = 4;"
        return source(f'edition = "2023"; {option} message A {{ {fields} }}')

    plain = edition("")
    strict = edition(
        "option features.message_encoding = DELIMITED;", "[features.field_presence = LEGACY_REQUIRED]"
    )
    two = source("message A { optional group B = 1 {} required string s = 2; map<string, B> m = 4; }")
    assert rules(strict, plain) == ["FIELD_KIND_CHANGED at #/A/1", "REQUIRED_FIELD_ADDED at #/A/2"]
    assert rules(strict, two) == rules(two, strict) == []
    assert rules(edition("", number="repeated"), plain) == ["FIELD_NUMERIC_LABEL_CHANGED at #/A/3"]


@pytest.mark.parametrize("head", ['edition = "2023"; import', 'edition = "2024"; import option'])
def test_protobuf_language_feature_imports_need_no_reference(head):
    schema = source(
        f'{head} "google/protobuf/java_features.proto";'
        "message A { string a = 1 [features.(pb.java).legacy_closed_enum = false]; }"
    )
    printed = parse(source(formatted(schema, "serialized")), False)
    assert "java_features" in printed.text
    assert printed.identity == parse(schema, False).identity and "import option" not in printed.identity


def test_printed_descriptor_keeps_what_it_exports_and_its_identity():
    def money(export, local):
        return source(
            'edition = "2024"; option java_package = "export message Money {";'
            f"message Money {{ {export} enum Currency {{ CURRENCY_NONE = 0; }} }} {local} message Rate {{}}"
        )

    printed = parse(source(formatted(money("export", "local"), "serialized")), False)
    assert "export enum Currency" in printed.text and "local message Rate" in printed.text
    order = 'edition = "2024"; import "money.proto"; message Order { Money.Currency currency = 1; }'
    assert parse(source(order, ("money.proto", printed.text)), False)
    # Stored schemas have the text without these words as their identity.
    assert printed.identity == parse(source(formatted(money("", ""), "serialized")), False).text


def test_protobuf_reference_overrides_the_compilers_built_in_file_of_that_name():
    name = "google/protobuf/go_features.proto"
    assert parse(three(f'import "{name}"; message A {{ shop.Money m = 1; }}', (name, MONEY[1])), False)


def test_protobuf_values_carry_their_message_indexes_and_errors_show_no_value():
    schema = source(PROTO3, MONEY)
    line = {"@type": "shop.v1.Order.Line", "count": -1}
    assert encode(schema, line) == bytes([4, 0, 4, 8, 1])
    assert decode(schema, encode(schema, line)) == line
    assert encode(schema, {"card": "x"}) == b"\0\x12\x01x"
    assert decode(schema, b"\2\0\x12\x01x") == {"card": "x", "lines": {}, "states": {}}
    with pytest.raises(InvalidValue, match=r"^the field Order\.cash\.cents does not fit its type$"):
        encode(schema, {"cash": {"cents": "secret"}})
    with pytest.raises(InvalidValue, match=r"required field Old\.name"):
        encode(source(PROTO2), {})
    for payload in b"", b"\1", b"\2\2", b"\4\0\2", b"\0\x12\x05x", b"\xff" * 1000:
        with pytest.raises(InvalidValue):
            decode(schema, payload)


HOSTILE = {
    "empty": (source(" "), "empty"),
    "twice a number": (three("\nmessage A { int32 a = 1; int32 b = 1; }"), "line 2:.*already been used"),
    "deep": (three("message A {" * 20_000), "deeper than 64"),
    "deep option": (three("option (a) = " + "{a " * 100_000), "deeper than 64"),
    "huge": (three(" " * SCHEMA_BYTES_MAX), "at most"),
    "huge imports": (
        three(
            "".join(f'import "{name}";' for name in "abcde"),
            *((name, "//" + " " * 500_000) for name in "abcde"),
        ),
        "and its imports",
    ),
    "option path that aborts the compiler": (
        source(
            'import "google/protobuf/descriptor.proto"; message R { optional R r = 1; optional int32 n = 2; }'
            f"extend google.protobuf.FileOptions {{ optional R o = 5000; }} option (o){'.r' * 200}.n = 1;"
        ),
        "gave up",
    ),
    "long name": (three(f"message {'A' * 100_000} {{}}"), "full name"),
    "long full name": (three(f"message {'A' * 600} {{" * 2 + "}}"), "full name"),
    "open comments": (three("/* " * 30_000), "comment"),
    "errors without end": (three("? ;" * 20_000), "line 1"),
    "cycle": (three('import "a";', ("a", 'import "b";'), ("b", 'import "a";')), "a -> b -> a"),
    "pieces of a name": (three('import "google/type/date.proto" "x";'), "a single string literal"),
    "half a character": (three("// \ud800"), "not a valid Protobuf schema"),
    "bad descriptor": (source(base64.b64encode(b"\x22\x05\x0a\x03a{b").decode()), "no valid name"),
    "no entry": (three("message A { option map_entry = true; }"), "not a valid map entry"),
}


@pytest.mark.parametrize("case", HOSTILE)
def test_hostile_protobuf_schema_is_refused(case):
    schema, reason = HOSTILE[case]
    with pytest.raises(InvalidSchema, match=reason):
        parse(schema, False)


def test_protobuf_import_opens_no_file(tmp_path, monkeypatch):
    (tmp_path / "real.proto").write_text("message Real {}")
    monkeypatch.chdir(tmp_path)
    for name in "real.proto", tmp_path / "real.proto", "rivven-0.proto", "given":
        with pytest.raises(InvalidSchema, match="not among the references"):
            parse(source(f'import /* */ weak "{name}";'), False)


@pytest.mark.parametrize(
    ("limit", "value"), [("COMPILER_BYTES_MAX", 48 << 20), ("_PROGRAM", "import os; os.kill(os.getpid(), 9)")]
)
def test_protobuf_schema_is_refused_if_the_compiler_runs_out_of_memory_or_dies(monkeypatch, limit, value):
    large = three("".join(f"message M{number} {{ map<string, M0> a = 1; }}" for number in range(12_000)))
    with monkeypatch.context() as patch:
        patch.setattr(compiler, limit, value)
        files.load.cache_clear()
        with pytest.raises(InvalidSchema, match="gave up"):
            parse(large, False)
    assert parse(three("message A {}"), False)
