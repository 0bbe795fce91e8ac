"""Records that the SDK has sealed, and records that only claim so, under masks and detection."""

import json
import os
from base64 import b64encode

import pytest

from rivven.features.dead_letters.batch_builder import dead_letters
from rivven.records.batch import Record, build_batch
from rivven.rules.engine import RuleEngine
from rivven.rules.rule import DataRule, DetectPii, MaskField, RulePlan, SeverityAction, TextPattern
from rivven_client.payloads import Payloads
from rivven_client.payloads.fields import Fields
from rivven_client.payloads.format import HEADER, KeyHeader, PayloadSeal
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import WrappedKey
from tests.unit.rules.harness import TOKEN_KEY, Rules, batch_of, records_of

MAIL, CARD = "zoe.canary@example.com", "4111111111111111"
CUSTOMER = {"name": "Ann", "email": MAIL, "cards": [{"number": CARD, "limit": 5}], "home": {"city": "Rome"}}
PATHS = ("/name", "/cards/*/number", "/home", "/phone?")
NONCE = bytes(range(200, 212))


def seal_for(*paths, provider="file", kek="k1-0a1b2c3d"):
    fields = Fields(paths) if paths else None
    wrapped = WrappedKey(provider, kek, bytes(range(60)))
    header = KeyHeader("0a1b2c3d4e5f6a7b", wrapped, fields.paths if fields else ()).encode()
    return PayloadSeal("t", header, b"d" * 32, fields)


def with_sealed_fields(paths=PATHS, document=CUSTOMER, **key):
    seal, text = seal_for(*paths, **key), json.dumps(document)
    found = Fields(paths).find(text)
    return seal, (None, seal.seal_fields([NONCE] * len(found), text, found), [(HEADER, seal.header)])


def sealed_whole(within=b""):
    """A record that really opens, and whose ciphertext has these bytes: GCM only adds a key stream."""
    seal, wanted = seal_for(), b"\xff " + within + b" \xff"
    stream = seal.seal(NONCE, bytes(len(wanted)))[len(NONCE) :]
    value = seal.seal(NONCE, bytes(a ^ b for a, b in zip(stream, wanted, strict=False)))
    assert wanted in value
    assert seal.open(value)
    return None, value, [(HEADER, seal.header)]


def mask(**config):
    """A mask on write, which the harness applies on read too."""
    return MaskField(when="write", **config)


def detection(action, name="email", regex=""):
    return DetectPii((TextPattern(name, regex),), (SeverityAction(action, "high"),))


def refusal_both_ways(rules, record):
    assert rules.seen(record) is None
    refusal = rules.refusal(record)
    return refusal.rule, refusal.field


@pytest.mark.parametrize(
    "config",
    [
        {"fields": ("email",)},
        {"fields": ("email", "cards.none", "/cards/*/none")},
        {"except_": ("name", "cards", "home")},
        {"patterns": (TextPattern("email"),)},
    ],
)
def test_mask_of_another_field_keeps_the_ciphertext_and_the_last_key_header(config):
    seal, (_, value, headers) = with_sealed_fields()
    record = None, value, [(HEADER, MAIL.encode()), *headers, ("who", MAIL.encode())]
    rules = Rules(mask(**config))
    for passed in rules.seen(record), rules.stored(record):
        assert list(passed.headers) == headers
        assert json.loads(seal.open(passed.value)) == CUSTOMER | {"email": "****"}


def test_record_without_its_optional_sealed_fields_keeps_its_key_header():
    _, record = with_sealed_fields(["/phone?"])
    assert list(Rules(mask(fields=("email",))).stored(record).headers) == record[2]


@pytest.mark.parametrize(
    ("config", "field"),
    [
        ({"fields": ("name",)}, "/name"),
        ({"fields": ("cards",)}, "/cards/*/number"),
        ({"fields": ("/home/city",)}, "/home"),
        ({"fields": ("home.city",)}, "/home"),
        ({"except_": ("cards", "home")}, "/name"),
        ({"patterns": (TextPattern("long", r"^[A-Za-z0-9+/=]{44}$"),)}, "value"),
        ({"patterns": (TextPattern("member", "^name$"),)}, "value"),
    ],
)
def test_mask_that_reaches_a_sealed_field_refuses_the_record_and_is_named(config, field):
    rules = Rules(mask(fields=("email",)), mask(**config))
    rule, named = refusal_both_ways(rules, with_sealed_fields()[1])
    assert named == field
    assert rule == "r1" or field == "/home"


def test_each_duplicate_of_a_sealed_member_is_protected():
    header, text = seal_for("/name").header, b64encode(bytes(33)).decode()
    record = None, f'{{"name": "{text}", "name": null}}'.encode(), [(HEADER, header)]
    assert refusal_both_ways(Rules(mask(fields=("name",))), record) == ("r0", "/name")


def test_mask_passes_no_value_that_is_sealed_whole_or_in_a_later_format():
    later = None, b'{"email": "x"}', [(HEADER, b'{"version":2}')]
    for record in sealed_whole(), later:
        rules = Rules(mask(fields=("email",), headers=(HEADER,)))
        assert refusal_both_ways(rules, record) == ("r0", "value")


def test_detection_refuses_ciphertext_that_it_would_mask_and_stores_other_ciphertext_unchanged():
    unlucky, usual = sealed_whole(MAIL.encode()), sealed_whole()
    for action in "mask", "reject":
        rules = Rules(detection(action))
        assert rules.refusal(unlucky).rule == "r0"
        assert rules.stored(usual)[2:4] == usual[:2]
    assert Rules(detection("warn")).stored(unlucky).value == unlucky[1]


def test_detection_masks_clear_fields_beside_sealed_ones_but_never_the_key_header():
    seal, record = with_sealed_fields()
    stored = Rules(detection("mask")).stored(record)
    assert json.loads(seal.open(stored.value)) == CUSTOMER | {"email": "****"}
    assert list(stored.headers) == record[2]
    refusal = Rules(detection("mask", "kek", "k1-0a1b")).refusal(record)
    assert (refusal.rule, refusal.field) == ("r0", f"header {HEADER}")


@pytest.mark.parametrize("header", [seal_for().header, seal_for("/email").header, b"{}", b"", None])
def test_forged_header_exempts_no_clear_value(header):
    record = None, json.dumps({"email": MAIL, "more": "x" * 40}).encode(), [(HEADER, header)]
    for config in mask(fields=("email",)), mask(patterns=(TextPattern("email"),)), detection("mask"):
        assert json.loads(Rules(config).stored(record).value)["email"] == "****"
    assert Rules(detection("reject")).refusal(record)


def test_clear_value_that_is_dressed_as_ciphertext_is_refused():
    dressed = f"{'A' * 23}/{CARD}/AAA"
    record = None, json.dumps({"card": dressed}).encode(), [(HEADER, seal_for("/card").header)]
    assert refusal_both_ways(Rules(mask(fields=("card",))), record) == ("r0", "/card")
    assert Rules(detection("mask", "card", CARD)).refusal(record)


def forged_headers():
    real = seal_for("/name").header
    changes = [
        {"note": "Ann"},
        {"key_id": CARD},
        {"key_id": "Ann"},
        {"provider": "Ann"},
        {"kek": "Ann"},
        {"kek": ["Ann"]},
        {"kek": "123-45-6789:k1-0a1b2c3d"},
        {"wrapped": "Lovelace"},
        {"fields": ["/name", f"/{MAIL}"]},
        {"fields": ["/name", "/Ann Lovelace"]},
        {"fields": ["/name", "Ann"]},
    ]
    for change in changes:
        yield json.dumps(json.loads(real) | change, separators=(",", ":")).encode()
    yield b'{"kek":"Ann",' + real[1:]


@pytest.mark.parametrize("header", list(forged_headers()))
def test_key_header_with_room_for_data_passes_only_masks_that_list_it(header):
    _, usual = with_sealed_fields(["/name"])
    record = None, usual[1], [(HEADER, header)]
    listing = mask(fields=("email",), headers=(HEADER,))
    rules = Rules(listing, mask(fields=("email",)))
    assert rules.seen(usual)
    assert refusal_both_ways(rules, record) == ("r1", f"header {HEADER}")
    assert list(Rules(listing).seen(record).headers) == record[2]


@pytest.mark.parametrize("header", [MAIL.encode(), b'{"kek":"Ann"}', seal_for(kek=MAIL).header])
def test_header_that_opens_nothing_is_dropped_like_any_other(header):
    rules = Rules(mask(fields=("email",)))
    for value in json.dumps(CUSTOMER).encode(), None:
        assert not rules.seen((None, value, [(HEADER, header)])).headers


@pytest.mark.parametrize(
    ("provider", "kek"),
    [
        ("file", "team.a:k12-0a1b2c3d"),
        ("vault", "payloads-2026:v3"),
        ("pkcs11", "payloads:v1-0a1b2c3d"),
        ("kms", "arn:aws:kms:us-east-1:501800000009:key/1234abcd-12ab-34cd-56ef-1234567890ab"),
        ("kms", "projects/shop-123456/locations/global/keyRings/ring/cryptoKeys/key/cryptoKeyVersions/2"),
    ],
)
def test_key_header_of_each_provider_passes_with_any_field_name_that_the_value_shows(provider, kek):
    document = {"first name": "Ann", "email": MAIL}
    _, record = with_sealed_fields(["/first name", "/straße_2?"], document, provider=provider, kek=kek)
    assert list(Rules(mask(fields=("email",))).seen(record).headers) == record[2]


def test_random_id_of_a_data_key_never_passes_for_a_card_number(tmp_path, monkeypatch):
    keyring, random, card = keyring_at(tmp_path / "keyring"), os.urandom, bytes.fromhex(CARD)
    keyring.create()
    monkeypatch.setattr(os, "urandom", lambda size: card if size == len(card) else random(size))
    with Payloads(keyring, fields={"t": ["/name"]}) as payloads:
        value, headers = payloads.seal("t", json.dumps(CUSTOMER))
    assert json.loads(dict(headers)[HEADER])["key_id"].startswith("411111")
    assert Rules(mask(fields=("email",))).refusal((None, value, headers)) is None


def letter_of(record, signing_key=b""):
    failed = [(0, 1, True, "", "", 1)]
    batch, _ = dead_letters(("t", 0, "g"), failed, batch_of(record), "", 1 << 20, 0, signing_key)
    return records_of(batch)[0]


def test_dead_letter_has_the_key_header_and_no_other_header_of_its_record():
    _, value, headers = sealed_whole()
    letter = letter_of((None, value, [("who", b"Ann"), *headers]))
    assert [each for each in letter.headers if not each[0].startswith("__dlq.")] == headers
    assert HEADER not in dict(letter_of((None, value, [(HEADER, MAIL.encode())])).headers)


def test_signature_of_a_dead_letter_gets_no_forged_key_header_past_a_mask():
    rule, key = DataRule("r", ("t",), MaskField(fields=("email",))), b"s" * 32
    engine = RuleEngine(RulePlan("t", (rule,), TOKEN_KEY, {}, key))

    def seen(value, headers):
        return records_of(engine.read([build_batch([Record(0, 0, None, value, headers)])]).batches)

    real = letter_of(with_sealed_fields()[1], key)
    assert [list(each.headers) for each in seen(real.value, real.headers)] == [list(real.headers)]
    forged = letter_of(with_sealed_fields(kek=MAIL)[1], key)
    assert seen(forged.value, forged.headers) == []
    signed = letter_of((None, sealed_whole()[1], [(HEADER, seal_for(kek=MAIL).header)]), key)
    assert [list(each.headers) for each in seen(b"{}", signed.headers)] == [[]]
