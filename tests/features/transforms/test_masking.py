"""`MaskField` in a source: no clear value reaches a record or an error."""

from __future__ import annotations

import json
import traceback

import pytest

from rivven_connect.masking import Masking, Unwritable
from rivven_connect.postgres.envelope import Envelope, topic_of
from rivven_connect.postgres.values import PLACEHOLDER, UNCHANGED, Column, Type

NAMES = ["text", "int8", "numeric", "bytea", "jsonb", "hstore", "date", "timestamptz", "bool", "point", "odd"]
OID = {name: oid for oid, name in enumerate([*NAMES, "text[]", "jsonb[]", "domain"], 1)}
TYPES = {OID[name]: Type(name) for name in NAMES} | {
    OID["text[]"]: Type(item=OID["text"]),
    OID["jsonb[]"]: Type(item=OID["jsonb"]),
    OID["domain"]: Type(base=OID["jsonb"]),
}
CARD = "4111-1111-1111-1111"
SECRET = {"token_key": "env:TOKENS"}


@pytest.fixture(autouse=True)
def secrets(monkeypatch):
    monkeypatch.setenv("TOKENS", "t" * 32)
    monkeypatch.setenv("SHORT", "t" * 31)


def masking(**config):
    return Masking([{"type": "MaskField", "config": config}])


def table(masks, kind="text", key="int8", name="secret"):
    columns = [Column("id", OID[key], -1, 1, False, True), Column(name, OID[kind], -1)]
    return Envelope("shop", "db", "public", "people", columns, TYPES, masks)


def written(envelope, op, before, after):
    records = envelope.records(op, before, after, 1, 1, 1)
    return [(json.loads(key), value and json.loads(value), headers) for key, value, headers in records]


def masked(masks, kind, text, name="secret"):
    ((_, value, _),) = written(table(masks, kind, name=name), "u", ["1", text], ["1", text])
    assert value["before"] == value["after"]
    return value["after"][name]


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("text", CARD, "#1111"),
        ("text", "1234", "#"),
        ("text", None, None),
        ("odd", CARD, "#1111"),
        ("int8", "4111111111111111", 0),
        ("numeric", "41.11", {"scale": 0, "value": "AA=="}),
        ("bytea", "\\x4111411141114111", ""),
        ("jsonb", f'{{"{CARD}": true}}', '"#rue}"'),
        ("hstore", f'"{CARD}"=>NULL', '"#NULL"'),
        ("date", "1984-01-02", 0),
        ("timestamptz", "1984-01-02 03:04:05+00", "1970-01-01T00:00:00Z"),
        ("bool", "t", False),
        ("point", "(1,2)", {"x": 0, "y": 0, "wkb": "AQEAAAAAAAAAAAAAAAAAAAAAAAAA", "srid": None}),
        ("text[]", f"{{{{{CARD},NULL}}}}", [["#1111", None]]),
    ],
)
def test_cdc_source_mask_covers_a_column_of_any_type_in_before_and_after_images(kind, text, expected):
    assert masked(masking(fields=["secret"], mask_patterns={"secret": "#{last4}"}), kind, text) == expected


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("jsonb", '{"a": [{"ssn": "1", "b": 2}]}', '{"a": [{"ssn": "****", "b": 2}]}'),
        ("domain", '{"s\\u0073n": 12}', '{"s\\u0073n": 0}'),
        ("jsonb", '{"phone": "1", "a": {"phone": "2"}}', '{"phone": "****", "a": {"phone": "2"}}'),
        ("jsonb", '"lone"', '"lone"'),
        ("jsonb", "[" * 70 + '{"ssn": "1"}' + "]" * 70, '"****"'),
        ("jsonb[]", '{"{\\"ssn\\": \\"1\\"}"}', ['{"ssn": "****"}']),
        ("hstore", '"ssn"=>"1", "b"=>"2"', '{"ssn":"****","b":"2"}'),
    ],
)
def test_cdc_source_mask_names_and_json_pointers_reach_into_json_columns(kind, text, expected):
    pointer = "/secret/*/phone" if kind == "jsonb[]" else "/secret/phone"
    assert masked(masking(fields=["ssn", pointer]), kind, text) == expected


@pytest.mark.parametrize("kind", ["text", "point", "text[]", "jsonb[]"])
def test_cdc_source_mask_pointer_that_cannot_reach_into_its_column_is_refused(kind):
    with pytest.raises(Unwritable, match="cannot reach /secret/x"):
        table(masking(fields=["/secret/x"]), kind)


def test_cdc_source_mask_patterns_match_in_text_json_and_number_columns():
    masks = masking(patterns=["credit_card"])
    assert masked(masks, "text", f"pay {CARD} now") == "pay **** now"
    assert masked(masks, "jsonb", f'"{CARD}"') == '"****"'
    assert [masked(masks, "int8", text) for text in ("4111111111111111", "7")] == [0, 7]


def test_cdc_source_mask_with_except_covers_every_column_not_listed():
    assert masked(masking(**{"except": ["id"]}), "text", CARD, name="added_later") == "****"


def test_cdc_source_mask_skips_the_unchanged_value_placeholder_but_masks_the_old_value():
    envelope = table(masking(fields=["secret"]))
    assert written(envelope, "u", None, ["1", UNCHANGED])[0][1]["after"]["secret"] == PLACEHOLDER
    assert written(envelope, "u", ["1", CARD], ["1", UNCHANGED])[0][1]["after"]["secret"] == "****"


@pytest.mark.parametrize("kind", ["text", "int8", "numeric"])
@pytest.mark.parametrize("config", [{"fields": ["id"]}, {"patterns": ["credit_card"]}])
def test_cdc_source_mask_turns_different_keys_into_different_tokens(kind, config):
    old, new = ["4111111111111111", "a"], ["4012888888881881", "a"]
    envelope = table(masking(**config, **SECRET), key=kind)
    deletion, tombstone, creation = records = written(envelope, "u", old, new)
    assert deletion[0] == tombstone[0] == written(envelope, "c", None, old)[0][0] != creation[0]
    assert len(creation[0]["id"]) == 26
    assert json.loads(creation[2][0][1]) == deletion[0]
    assert old[0] not in repr(records) and new[0] not in repr(records)


def test_cdc_source_mask_gives_a_column_the_same_token_in_key_and_value():
    masks = masking(fields=["id"], mask_patterns={"id": "{token}"}, **SECRET)
    ((key, value, _),) = written(table(masks, key="text"), "c", None, [CARD, "a"])
    assert key["id"] == value["after"]["id"] != CARD


def test_cdc_source_mask_on_a_key_needs_a_secret_unless_the_key_may_stay_clear():
    with pytest.raises(Unwritable, match=r"id is in the key of public\.people.*token_key"):
        table(masking(fields=["id"]))
    with pytest.raises(Unwritable, match="token_key"):
        written(table(masking(patterns=["credit_card"]), key="text"), "c", None, [CARD, "a"])
    ((key, value, _),) = written(table(masking(fields=["id"], key="clear")), "c", None, ["7", "a"])
    assert (key["id"], value["after"]["id"]) == (7, 0)


def test_cdc_source_mask_errors_contain_no_column_value():
    with pytest.raises(Unwritable, match=r"column secret of public\.people") as raised:
        masked(Masking([]), "int8", CARD)
    assert raised.value.__context__ is None
    assert CARD not in "".join(traceback.format_exception(raised.value))


def test_cdc_source_mask_refuses_a_delete_event_without_its_key():
    with pytest.raises(Unwritable, match="lacks the key's column id"):
        written(table(Masking([])), "d", [None, "a"], None)


def test_cdc_source_mask_reports_fields_that_match_no_column():
    masks = masking(fields=["ssn", "SSN", "/a~1b/c", "/profil/ssn", "/*/phone"])
    assert masks.unknown_fields(["ssn", "a/b", "profile"]) == ["SSN", "/profil/ssn"]


@pytest.mark.parametrize("field", ["email", "user", "/user/email", "user.email", "/user.email"])
def test_cdc_source_masks_a_column_whose_dotted_name_is_a_selected_path(field):
    masks = masking(fields=[field, "/user/phone"])
    assert masks.unknown_fields(["user.email"]) == ["/user/phone"]
    assert masked(masks, "text", CARD, name="user.email") == "****"
    assert masked(masks, "text", CARD, name="other.name") == CARD


def test_cdc_source_masks_dotted_names_in_a_json_column():
    shown = masked(masking(fields=["card"]), "jsonb", json.dumps({"pay.card": CARD, "pay.id": 7}))
    assert json.loads(shown) == {"pay.card": "****", "pay.id": 7}


def test_cdc_source_can_tell_that_a_column_is_gone_though_its_name_is_part_of_a_dotted_one():
    assert masking(fields=["email"]).unknown_fields(["user.email"], as_paths=False) == ["email"]


@pytest.mark.parametrize(
    ("config", "said"),
    [
        ({}, r"transforms\.0\.config: the rule selects nothing"),
        ({"field": ["a"]}, r"transforms\.0\.config\.field: there is no such key"),
        ({"fields": "a"}, r"transforms\.0\.config\.fields: must be a list"),
        ({"tags": ["PII"]}, "for the broker's rules"),
        ({"patterns": [{"name": "a", "regex": "("}]}, r"config\.patterns"),
        ({"fields": ["a"], "mask_patterns": {"a": "{last5}"}}, "no placeholder"),
        ({"fields": ["a"], "mask_patterns": {"b": "*"}}, "b is not among the fields"),
        ({"fields": ["a"], "mask_patterns": {"a": "{token}"}}, "needs a token_key"),
        ({"fields": ["a"], "token_key": CARD}, "token_key: the value must be a reference"),
        ({"fields": ["a"], "token_key": "env:SHORT"}, "at least 32"),
    ],
)
def test_invalid_source_mask_settings_are_refused(config, said):
    with pytest.raises(ValueError, match=said) as raised:
        masking(**config)
    assert CARD not in str(raised.value)


@pytest.mark.parametrize("transform", [{"type": "Filter", "config": {}}, {"type": "MaskField"}])
def test_cdc_source_refuses_unsupported_transform_types(transform):
    with pytest.raises(ValueError, match=r"transforms\.0"):
        Masking([transform])


def test_cdc_source_topic_name_contains_only_characters_that_kafka_allows():
    assert topic_of("shop", "public", "größe 1") == "shop.public.gr__e_1"


def test_cdc_source_mask_field_name_reaches_into_json_stored_in_a_text_column():
    masks, document = masking(fields=["card"]), json.dumps({"card": CARD})
    assert masked(masks, "text", document) == '{"card": "****"}'
    assert masked(masks, "text", document[:-1]) == "****"
    assert masked(masks, "text", "[note] a card") == "[note] a card"
    assert CARD not in masked(masks, "jsonb", json.dumps({"body": document}))
