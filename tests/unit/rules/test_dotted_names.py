"""A name with dots in a record is also a path, and that only adds to what is masked."""

import json

import pytest

from rivven.rules.field_selection import Selection, Selector
from rivven.rules.rule import MaskField, TextPattern
from rivven.schemas.schema import SchemaSource, format_of
from rivven.schemas.tagged_shape import shape_with_metadata
from tests.unit.rules.harness import Rules, prefixed, shape, token

PAN = "4111111111111111"
LAST4 = {"pan": "{last4}"}


def seen(value, *configs):
    return json.loads(Rules(*configs).masked(json.dumps(value).encode()))


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (MaskField(fields=("card.pan",), mask_patterns={"card.pan": "{last4}"}), "1111"),
        (MaskField(fields=("/card.pan",)), "****"),
        (MaskField(fields=("pan",), mask_patterns=LAST4), "1111"),
        (MaskField(fields=("pan",), mask_patterns={"pan": "{token}"}), token(PAN.encode()).decode()),
        # The name's own mask stays, whatever the path's pattern.
        (MaskField(fields=("card.pan", "pan"), mask_patterns=LAST4), "****"),
        (MaskField(fields=("pan",), except_=(), mask_patterns=LAST4), "****"),
        (MaskField(fields=("pan",), patterns=(TextPattern("credit_card"),), mask_patterns=LAST4), "****"),
        # Only the whole name is an exception, and none holds against a selected field.
        *[(MaskField(except_=(each,)), "****") for each in ("pan", "card", "/card/pan")],
        *[(MaskField(except_=(each,)), PAN) for each in ("card.pan", "/card.pan")],
        (MaskField(fields=("pan",), except_=("card.pan",)), "****"),
        *[(MaskField(fields=(each,)), PAN) for each in ("an", "/pan", "pan.card", "/card/pan/x")],
    ],
)
def test_what_a_mask_does_to_a_dotted_name(config, expected):
    assert seen({"card.pan": PAN}, config) == {"card.pan": expected}


def with_pattern(field, pattern, **more):
    return MaskField(fields=(field,), mask_patterns={field: pattern}, **more)


@pytest.mark.parametrize(
    "own",
    [
        with_pattern("card.pan", "{token}"),
        with_pattern("/card.pan", "{token}"),
        MaskField(except_=(), mask_patterns={"card.pan": "{token}"}),
    ],
)
@pytest.mark.parametrize(
    "further",
    [
        MaskField(fields=("pan",)),
        MaskField(fields=("/card",)),
        with_pattern("pan", "{token}", token_domain="other"),
    ],
)
def test_further_rule_changes_no_token_of_a_dotted_name(own, further):
    kept = token(PAN.encode()).decode()
    for value, expected in ((PAN, kept), ([PAN], [kept]), ({"x": PAN}, {"x": kept})):
        assert seen({"card.pan": value}, own, further) == {"card.pan": expected}
        assert seen({"card.pan": value}, further, own) == {"card.pan": expected}


def test_own_rule_of_a_dotted_name_shows_nothing_that_a_further_rule_masks():
    further = MaskField(fields=("card",))
    assert seen({"card.pan": PAN}, with_pattern("card.pan", "{last4}"), further) == {"card.pan": "****"}
    value = {"card.main": {"pan": PAN}}
    for own in (
        MaskField(fields=("card.main", "pan"), mask_patterns=LAST4),
        MaskField(except_=("pan",)),
    ):
        assert seen(value, own, further) == {"card.main": {"pan": "****"}}


def test_rule_of_the_path_gives_its_pattern_where_the_own_rule_has_an_exception():
    masked = seen({"card.main": {"pan": PAN}}, MaskField(except_=("pan",)), with_pattern("card", "{last4}"))
    assert masked == {"card.main": {"pan": "1111"}}


def test_further_rule_that_masks_a_field_by_itself_counts_as_for_any_field():
    own = with_pattern("card.main", "{token}")
    for further in (
        MaskField(fields=("card",), except_=()),
        MaskField(fields=("card", "main.pan")),
    ):
        assert seen({"card.main": {"pan": PAN}}, own, further) == {"card.main": {"pan": "****"}}


@pytest.mark.parametrize(("field", "name"), [("/email", "email.opt_in"), ("name", "service.name")])
def test_no_rule_spares_a_name_that_its_path_selects(field, name):
    assert seen({name: "x"}, MaskField(fields=(field,), except_=(name,))) == {name: "****"}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("/m/*/*/pan", {"m": {"a.b": {"pan": PAN}}}),
        ("*.*.pan", {"a.b": {"pan": PAN}}),
        ("m.pan", {"m": {"0.1": {"pan": PAN}}}),
        ("/m/3/3", {"m": {"9.9": PAN}}),
    ],
)
def test_path_passes_through_a_dotted_name_whose_parts_no_rule_names(field, value):
    assert PAN not in str(seen(value, MaskField(fields=(field,))))


def test_an_index_makes_a_name_a_path_without_a_dot():
    value = {"pans[0]": PAN, "pans[0][1]": PAN, "cards[0]": {"number": PAN}, "pans[x]": PAN, "ids[0]": PAN}
    assert seen(value, MaskField(fields=("pans", "cards.number"))) == value | {
        "pans[0]": "****",
        "pans[0][1]": "****",
        "cards[0]": {"number": "****"},
    }
    assert seen({"ids[0]": PAN}, MaskField(except_=("ids[0]",))) == {"ids[0]": PAN}


def test_paths_go_on_below_a_dotted_name_in_both_readings():
    value = {"a.b": {"c": PAN, "d": PAN, "e": PAN}}
    assert seen(value, MaskField(fields=("/a/b/c", "/a.b/d"))) == {
        "a.b": {"c": "****", "d": "****", "e": PAN}
    }
    assert seen(value, MaskField(except_=("/a/b/c", "/a.b/d"))) == {
        "a.b": {"c": "****", "d": PAN, "e": "****"}
    }
    assert seen(value, MaskField(fields=("a",), except_=("c",)))["a.b"]["c"] == "****"


@pytest.mark.parametrize("field", ["7", "/m/7/pan", "/m/*/pan", "m.pan", "m.7.pan"])
def test_number_in_a_dotted_name_is_an_index_and_a_name(field):
    assert seen({"m.7.pan": PAN}, MaskField(fields=(field,))) == {"m.7.pan": "****"}


@pytest.mark.parametrize("name", [r"card\u002epan", ".pan", "pan.", "a..pan", "[0].pan", "a." * 500 + "pan"])
def test_oddly_spelled_dotted_name_is_masked(name):
    assert PAN.encode() not in Rules(MaskField(fields=("pan",))).masked(f'{{"{name}": "{PAN}"}}'.encode())


@pytest.mark.parametrize(
    "text",
    [
        '{"card.pan": "41',
        '{"id": 7,\r\n' + "\t " * 200 + '"card.pan" : "41',
        json.dumps({"inner": json.dumps({"id": 7, "card.pan": PAN}, indent=1)})[:-9],
        '[INFO] got {"pan[0]": "41',
        "{u'id': 7, u'card.pan': u'41'}",
        '["card.pan": "41", "id": "1"]',
        '{/* ours */ "card.pan": "41"}',
        '{ // ours\n "card.pan": "41"}',
        '[INFO] got "pan": 41',
    ],
)
def test_malformed_json_in_a_text_is_withheld_if_it_has_a_selected_dotted_name(text):
    value = json.dumps({"t": text}).encode()
    assert Rules(MaskField(fields=("pan",))).masked(value) is None
    assert Rules(MaskField("write", ("pan",))).refusal(value)


@pytest.mark.parametrize(
    "text",
    [
        '[ERROR] Get "https://eu.pan.example/v2": EOF',
        "[warn] cannot open 'pan.csv': no such file",
        '[ERROR] see https://example.com for "card.pan": unknown',
        '[ERROR] sending failed\n"eu.pan.example": no such host',
        '{"level": "error", "text": "lookup \\"eu.pan.example\\": no such h',
    ],
)
def test_quotation_in_a_log_line_is_no_path(text):
    value = json.dumps({"t": text}).encode()
    assert Rules(MaskField(fields=("pan",))).masked(value) == value
    assert Rules(MaskField("write", ("pan",))).stored(value).value == value


@pytest.mark.parametrize(
    ("pan", "metadata"), [({"confluent:tags": ["PII"]}, {}), ({}, {"$.cards.pan": ["PII"]})]
)
def test_json_schema_tag_reaches_a_dotted_name(pan, metadata):
    schema = json.dumps({"properties": {"cards": {"items": {"properties": {"pan": pan}}}}})
    tagged = shape_with_metadata(SchemaSource("JSON", schema), json.dumps({"tags": metadata}))
    value = prefixed(1, json.dumps({"cards.0.pan": PAN, "cards.0.id": "7"}).encode())
    masked = Rules(MaskField(tags=("PII",)), shapes={1: tagged}).masked(value)
    assert json.loads(masked[5:]) == {"cards.0.pan": "****", "cards.0.id": "7"}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ('string x = 1 [json_name = "card.pan"]', {"x": PAN}),
        ("google.protobuf.Struct x = 1", {"x": {"card.pan": PAN}}),
    ],
)
def test_dotted_name_in_protobuf_is_masked(field, value):
    text = f'syntax = "proto3"; import "google/protobuf/struct.proto"; message M {{ {field}; }}'
    payload = format_of("PROTOBUF").encode(SchemaSource("PROTOBUF", text), value)
    masked = Rules(MaskField(fields=("pan",)), shapes={1: shape("PROTOBUF", text)}).masked(
        prefixed(1, payload)
    )
    assert masked.endswith(b"\x04****")


def test_dotted_field_of_a_connect_envelope_is_masked_with_its_default():
    schema = {"type": "struct", "fields": [{"field": "card.pan", "type": "string", "default": PAN}]}
    masked = seen({"schema": schema, "payload": {"card.pan": PAN}}, MaskField(fields=("/payload/card/pan",)))
    assert masked["payload"] == {"card.pan": "****"} and PAN not in json.dumps(masked)


def test_dotted_name_in_a_key_becomes_a_token_and_keeps_the_one_that_it_has():
    def stored(*configs):
        rules = Rules(*configs, shapes={1: shape("JSON", "{}")}, subjects={"t-key": (1,)})
        return json.loads(rules.stored((prefixed(1, b'{"user.id": "ann"}'), b"{}")).key[5:])["user.id"]

    by_path = MaskField(when="write", fields=("id",), token_domain="other")
    assert stored(by_path) == token(b"ann", "other").decode()
    assert stored(MaskField(when="write", fields=("user.id",)), by_path) == token(b"ann").decode()
    assert stored(MaskField(when="write", except_=()), by_path) == token(b"ann", "\0other").decode()


def test_invented_dotted_names_take_no_memory():
    selection, kept = Selection([Selector("r", MaskField(fields=("pan", "/a/*/b")), {}, {})]), set()
    for number in range(100):
        name = b"a.%d.n%d.pan" % (number, number)
        assert selection.root.member(name, 0, len(name)).mask is not None
        kept.add(selection.steps_kept)
    assert len(kept) == 1
