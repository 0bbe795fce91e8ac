"""The Protobuf walker against Google's library: its result parses, and only selected fields differ."""

import random
from functools import cache

import pytest
from google.protobuf.message import DecodeError

from rivven.rules.field_selection import Selection, Selector
from rivven.rules.rule import MaskField
from rivven.rules.walk_protobuf import ProtobufWalker
from rivven.rules.walker import NotUnderstood
from rivven.schemas.protobuf.format import shape
from rivven.schemas.schema import PROTOBUF, SchemaSource
from tests.seeds import seeds
from tests.unit.rules.harness import word_inspector, words_seen
from tests.unit.rules.protobuf_values import INTEGERS, library

SEEDS = seeds(4)
CANARY = "canary"
SCALARS = ["double", "float", *INTEGERS, "bool", "string", "bytes", "Kind"]
FIELDS = "".join(
    f"LABEL {kind} one_{kind.lower()} = {at + 1}; repeated {kind} many_{kind.lower()} = {at + 250};"
    for at, kind in enumerate(SCALARS)
)
COMMON = """package t; import "google/protobuf/wrappers.proto"; import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";
message Root { FIELDS LABEL Root child = 20; repeated Root children = 21;
  map<string, string> texts = 22; map<sint32, Root> roots = 23; map<bool, int32> flags = 24;
  oneof choice { string word = 25; int32 count = 26; Root other = 27; }
  LABEL google.protobuf.StringValue wrapped = 28; LABEL google.protobuf.Any any = 29;
  LABEL google.protobuf.Struct free = 30; MORE }
message Second { LABEL string card_number = 1 [(confluent.field_meta).tags = "PCI"]; }
""".replace("FIELDS", FIELDS)
PROTO3 = (
    'syntax = "proto3";' + COMMON.replace("LABEL", "").replace("MORE", "") + "enum Kind { A = 0; B = 7; }"
)
GROUP = "repeated group Part = 31 { required string word = 1; optional Root child = 2; } extensions 900;"
PROTO2 = COMMON.replace("LABEL", "optional").replace("MORE", GROUP)
PROTO2 += "enum Kind { A = -2; B = 7; } extend Root { optional string note = 900; }"
both = pytest.mark.parametrize("text", [PROTO3, PROTO2], ids=["proto3", "proto2"])


@cache
def shaped(text):
    return shape(SchemaSource(PROTOBUF, text))


def walker(text, *fields, masking=True, tagged=(), **more):
    selector = Selector("rule", MaskField(fields=fields, **more), {}, dict.fromkeys(tagged, "PCI"))
    return ProtobufWalker(shaped(text), Selection([selector]).root, masking)


def walked(walking, payload, indexes=(0,), hook=None):
    new = walking.walk(b"ab" + payload + b"\x80\x80", 2, 2 + len(payload), indexes, hook)
    return payload if new is None else new


def scalar(field, dice, secret):
    if field.type in (field.TYPE_STRING, field.TYPE_BYTES):
        text = (CANARY if secret else "") + "aü€"[: dice.randint(1, 3)] * dice.choice([1, 1, 20, 70])
        return text if field.type == field.TYPE_STRING else text.encode()
    if field.enum_type:
        return dice.choice(field.enum_type.values).number
    if field.type == field.TYPE_BOOL:
        return dice.random() < 0.5
    signed = field.cpp_type not in (field.CPPTYPE_UINT32, field.CPPTYPE_UINT64)
    return dice.choice([0, 1, 300, 2**31 - 1, -5 if signed else 5])


def is_map(field):
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def fill(message, dice, names, secret=False, depth=0):
    fields = [each for each in message.DESCRIPTOR.fields if each.name not in ("any", "free")]
    required = [each for each in fields if each.is_required]
    for field in required + dice.sample(fields, min(len(fields), [14, 6, 3, 0][min(depth, 3)])):
        hidden, held = secret or field.name in names, getattr(message, field.name)
        for _ in range(dice.randint(1, 3) if field.is_repeated else 1):
            if is_map(field):
                key, value = field.message_type.fields
                if value.message_type:
                    fill(held[scalar(key, dice, False)], dice, names, hidden, depth + 1)
                else:
                    held[scalar(key, dice, False)] = scalar(value, dice, hidden)
            elif field.message_type:
                fill(held.add() if field.is_repeated else held, dice, names, hidden, depth + 1)
            elif field.is_repeated:
                held.append(scalar(field, dice, hidden))
            else:
                setattr(message, field.name, scalar(field, dice, hidden))
    return message


def zero(field):
    if field.type == field.TYPE_STRING:
        return "****"
    return field.enum_type.values[0].number if field.enum_type else type(field.default_value or 0)()


def masked(message, names, secret=False):
    """What the masks should make of a message, done with the library."""
    if message.DESCRIPTOR.name == "Any":
        message.ClearField("value")
    for field, held in message.ListFields():
        hidden = secret or field.name in names
        inner = field.message_type.fields[1] if is_map(field) else field
        places = list(held) if is_map(field) else range(len(held)) if field.is_repeated else None
        nothing = b"" if inner.type == inner.TYPE_BYTES else None if inner.message_type else zero(inner)
        if inner.message_type:
            for each in [held] if places is None else [held[place] for place in places]:
                masked(each, names, hidden)
        elif hidden and field.is_extension:
            message.Extensions[field] = nothing
        elif hidden and places is None:
            setattr(message, field.name, nothing)
        elif hidden:
            for place in places:
                held[place] = nothing
    return message


def case(text, dice):
    kind = library(text)
    names = dice.sample([each.name for each in kind.DESCRIPTOR.fields], dice.randint(0, 12))
    # Two messages in a row are one with duplicates of its fields, and with several members of its oneof.
    parts = [
        fill(kind(), dice, names).SerializeToString(deterministic=True) for _ in range(dice.randint(1, 2))
    ]
    return kind, names, b"".join(parts)


@pytest.mark.medium
@both
@pytest.mark.parametrize("seed", SEEDS)
def test_protobuf_masking_changes_only_the_selected_fields(text, seed):
    dice = random.Random(seed)
    for _ in range(15):
        kind, names, payload = case(text, dice)
        result = walked(walker(text, *names), payload)
        assert kind.FromString(result) == masked(kind.FromString(payload), names)
        assert CANARY.encode() not in result
        assert walker(text, masking=False).walk(payload, 0, len(payload), (0,), None) is None


@pytest.mark.medium
@both
@pytest.mark.parametrize("seed", SEEDS)
def test_protobuf_masker_refuses_damaged_bytes_or_reads_them_as_the_library_does(text, seed):
    dice = random.Random(seed)
    verdicts = set()
    for _ in range(5):
        kind, names, payload = case(text, dice)
        walking = walker(text, *names)
        for _ in range(40):
            at = dice.randrange(len(payload))
            damaged = payload[:at] + dice.randbytes(dice.randint(0, 2)) + payload[at + dice.randint(0, 2) :]
            try:
                result = walked(walking, damaged)
            except NotUnderstood as refusal:
                assert CANARY not in refusal.problem + refusal.field
                verdicts.add("refused")
                continue
            verdicts.add("walked")
            kind.FromString(damaged)
            # The library sets aside an entry of a map that has an unknown field, so it reads without those.
            known = kind.FromString(walked(walker(text), damaged))
            expected = masked(known, names)
            assert shown(kind.FromString(result)) == shown(expected)
    assert verdicts == {"refused", "walked"}


def shown(message):
    """As text, in which NaN equals NaN. An empty text without presence is missing, with or without a mask."""
    return [line for line in str(message).splitlines() if not line.endswith((': "****"', ': ""'))]


def test_masked_protobuf_field_without_presence_does_not_reveal_whether_it_was_zero():
    kind, walking = library(PROTO3), walker(PROTO3, "one_bool", "one_bytes", "one_double", "flags", "count")
    full = kind(one_bool=True, one_bytes=b"x", one_double=2.5).SerializeToString()
    assert walked(walking, full) == walked(walking, b"") == b""
    assert walked(walking, b"\xc2\1\4\x08\1\x10\5") == walked(walking, b"\xc2\1\2\x08\1")
    assert kind.FromString(walked(walking, kind(count=3).SerializeToString())).WhichOneof("choice") == "count"


def test_protobuf_mask_pointers_reach_into_maps_lists_wrappers_and_structs():
    kind = library(PROTO3)
    message = kind(texts={"a": "1", "b": "2"}, roots={-3: {"word": "x"}, 3: {"word": "y"}}, flags={True: 4})
    message.children.add(word="z").wrapped.value = "4111111111111234"
    message.free.update({"user": {"ssn": "5", "list": [1, None, "t"], "kept": "k"}})
    fields = (
        "/texts/a",
        "/roots/-3/word",
        "/flags/true",
        "/children/*/wrapped",
        "/free/user/list",
        "ssn",
        "value",
    )
    walking = walker(PROTO3, *fields, mask_patterns={"wrapped": "*{last4}"})
    result = kind.FromString(walked(walking, message.SerializeToString()))
    message.texts["a"] = message.roots[-3].word = "****"
    message.flags[True], message.children[0].wrapped.value = 0, "*1234"
    message.free.update({"user": {"ssn": "****", "list": [0, None, "****"], "kept": "k"}})
    assert result == message
    value_first = b"\xb2\1\x09\x0a\1b\x12\1x\x0a\1a"
    assert dict(kind.FromString(walked(walking, value_first)).texts) == {"a": "****"}


def test_protobuf_masks_follow_message_indexes_tags_json_names_and_extensions():
    card = library(PROTO3, "t.Second")(card_number="4111").SerializeToString()
    identities = [each.identity for each in shaped(PROTO3).tagged]
    assert walked(walker(PROTO3, tagged=identities), card, (1,)) == b"\n\4****"
    assert walked(walker(PROTO3, "cardNumber"), card, (1,)) == b"\n\4****"
    for later in (
        "package u; message Second { string renamed = 1; }",
        "message Second { string card_number = 2; }",
    ):
        payload = b"\n\1x" if "renamed" in later else b"\x12\1x"
        assert walked(walker(f'syntax = "proto3"; {later}', tagged=identities), payload).endswith(b"****")
    assert walked(walker(PROTO2, "note"), b"\xa2\x38\1x") == b"\xa2\x38\4****"
    for indexes in (2,), (0, 0), (-1,):  # The second is the entry of a map.
        with pytest.raises(NotUnderstood, match="indexes"):
            walked(walker(PROTO3), b"", indexes)


def test_unknown_protobuf_fields_and_any_contents_are_dropped_only_under_masks():
    kind = library(PROTO3)
    known = kind(word="w", any={"type_url": "t/x", "value": b"secret"}).SerializeToString()
    payload = b"\xc2\x3e\6secret" + known + b"\xc3\x3e\x0a\6secret\xc4\x3e\xc0\x3e\7"
    assert walked(walker(PROTO3), payload) == kind(word="w", any={"type_url": "t/x"}).SerializeToString()
    assert walked(walker(PROTO3, masking=False), payload) == payload


def test_protobuf_masking_passes_unmasked_strings_to_the_text_scanner_and_adjusts_lengths():
    kind = library(PROTO3)
    message = kind(one_string="masked", one_bytes=b"hit", texts={"key": "value"}, any={"value": b"hit"})
    message.child.wrapped.value = "hit"
    payload = message.SerializeToString() + b"\xc2\x3e\3hit\xc2\x3e\4stay"
    hook = word_inspector("hit", "x" * 200, "key", "value", "stay", "masked", r"\*+")
    result = walked(walker(PROTO3, "one_string", masking=False), payload, hook=hook)
    hits = [(field, "x" * 200) for field in ("one_bytes", "wrapped", "value", "(unknown field)")]
    assert sorted(words_seen(hook)) == sorted(
        [*hits, ("texts", "key"), ("texts", "value"), ("(unknown field)", "stay")]
    )
    message.one_string, message.one_bytes, message.any.value = "****", b"x" * 200, b""
    message.child.wrapped.value = "x" * 200
    assert result == message.SerializeToString() + b"\xc2\x3e\4stay"


def nested(levels):
    message = inner = library(PROTO3)()
    for _ in range(levels - 1):
        inner = inner.child
    inner.word = "w"
    return message.SerializeToString()


@pytest.mark.parametrize(
    ("payload", "problem", "field"),
    [
        (b"\x72\5ab", "beyond", "one_string"),
        (b"\x72\xff\xff\xff\xff\x7f", "too large", "one_string"),
        (b"\x72", "cut off", "one_string"),
        (b"\x72\1\xff", "UTF-8", "one_string"),
        (b"\x70\1", "wire type", "one_string"),
        (b"\x18" + b"\x80" * 10 + b"\1", "too long", "one_int32"),
        (b"\x80\1\3", "enum", "one_kind"),
        (b"\xfb\1\xfc\1", "required", "word"),
        (b"\xfb\1\x0a\0", "no end", "part"),
        (b"\xc4\x3e", "tag", ""),
        (b"\0\0", "tag", ""),
        (b"\xc3\x3e" * 100, "deeper", ""),
        (b"\xd2\x0f\3abc", "beyond", "many_double"),
    ],
)
def test_protobuf_masker_error_names_the_field(payload, problem, field):
    with pytest.raises(NotUnderstood, match=problem) as refusal:
        walked(walker(PROTO2, masking=False), payload)
    assert refusal.value.field == field


def test_protobuf_masking_refuses_too_deeply_nested_or_truncated_messages():
    assert walked(walker(PROTO3, "word"), nested(64)).endswith(b"****")
    with pytest.raises(NotUnderstood, match="deeper than 64"):
        walked(walker(PROTO3), nested(65))
    with pytest.raises(DecodeError):
        library(PROTO3).FromString(nested(3)[:-1])
    with pytest.raises(NotUnderstood):
        walked(walker(PROTO3), nested(3)[:-1])
