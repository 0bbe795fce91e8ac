"""Where a record that does not match has an identifier, and whether the advised options take it."""

import json
import shlex
from base64 import b64encode

import pytest

from rivven_client import Payloads, People
from rivven_client.erasure import near_misses, spelling_variants
from rivven_client.erasure.matching import RecordMatcher
from rivven_client.erasure.near_misses import NearMissFinder, NearMissPosition, TopicNearMisses
from rivven_client.failures import WrongArgument
from rivven_keys.keyring_file import keyring_at

pytestmark = pytest.mark.medium

ANN, UUID = "ann@example.com", "c0ffee00-89ab-cdef-0123-456789abcdef"
PHONE = "+491701234567"
LOOSEST = "--field id=ID --ignore-case --ignore-spelling --in-text"


def decimal(unscaled):
    return b64encode(unscaled.to_bytes(unscaled.bit_length() // 8 + 1)).decode()


def record(value=None, key=None, headers=()):
    """A text is taken as it is, and anything else becomes JSON."""

    def content(part):
        if part is None or isinstance(part, bytes):
            return part
        return (part if isinstance(part, str) else json.dumps(part)).encode()

    return content(key), content(value), [(name, content(part)) for name, part in dict(headers).items()]


def examined(stored, people):
    """Records without schemas need no connection."""
    return NearMissFinder(people).examine(RecordMatcher(None, "t", people, None, ""), *stored)


def sightings(stored, people):
    return list(examined(stored, people).sightings)


def people_by(option, identifier):
    place, given, *flags = shlex.split(option)
    sought = [identifier] if place == "--key" else {given.removesuffix("=ID"): [identifier]}
    arguments = {place[2:].replace("-", "_") + "s": sought}
    if "--decimal-scale" in flags:
        *flags, _, scale = flags
        arguments["decimal_scale"] = int(scale)
    return People(**arguments, **{flag[2:].replace("-", "_"): True for flag in flags})


def takes(option, identifier, stored):
    return RecordMatcher(None, "t", people_by(option, identifier), None, "").matches(*stored)


@pytest.mark.parametrize(
    ("identifier", "stored", "option"),
    [
        (ANN, record({"id": "Ann@Example.com"}), "--field id=ID --ignore-case"),
        (ANN, record({"id": f"{ANN}   "}), "--field id=ID --ignore-spelling"),
        (ANN, record({"id": " ANN@example.com\0"}), "--field id=ID --ignore-case --ignore-spelling"),
        (ANN, record({"note": f"Write to <{ANN}>."}), "--field note=ID --in-text"),
        (ANN, record({"note": "Grüße, ANN@example.com"}), "--field note=ID --ignore-case --in-text"),
        (ANN, record({"url": "/join?who=ann%40example.com&x"}), "--field url=ID --in-text"),
        (ANN, record(f"login of {ANN} failed"), "--field .=ID --in-text"),
        (ANN, record({"by": {ANN: 1}}), "--field 'by.~=ID'"),
        (ANN, record({"by": [{"bob@example.com": {"to": ANN}}]}), "--field 'by.*.*.to=ID'"),
        (ANN, record({"body": json.dumps({"to": [ANN]})}), "--field body.to=ID"),
        (ANN, record({"body": json.dumps([ANN])}), "--field 'body.*=ID'"),
        (ANN, record(headers={f"seen-by {ANN}": "1"}), "--header-field '~=ID' --in-text"),
        (ANN, record(headers={"bob@example.com": ANN}), "--header-field '*=ID'"),
        (ANN, record({"to": f"Ann <{ANN}>, mary-{ANN}"}), "--field to=ID --in-text"),
        (ANN, record({"sql": f"where email='{ANN}'"}), "--field sql=ID --in-text"),
        (ANN, record({"note": f"请联系{ANN}吧"}), "--field note=ID --in-text"),
        (ANN, record({"note": f"Gru\u0308ße an {ANN}."}), "--field note=ID --in-text"),
        (
            ANN,
            record({"note": f"Grüße, ANN@example.com, jo{ANN}"}),
            "--field note=ID --ignore-case --in-text",
        ),
        ("Straße", record({"id": "STRAẞE"}), "--field id=ID --ignore-case"),
        ("Straße", record({"id": "die STRAßE 1"}), "--field id=ID --ignore-case --in-text"),
        (PHONE, record({"id": "+49 170 1234567"}), "--field id=ID --ignore-spelling"),
        (PHONE, record({"id": "+49-170-1234567"}), "--field id=ID --ignore-spelling"),
        (PHONE, record({"id": "+49 (0)170 / 123 45 67"}), "--field id=ID --ignore-spelling"),
        ("+49 170 1234567", record({"id": PHONE}), "--field id=ID --ignore-spelling"),
        ("Zoë", record({"id": "ZOE\u0308"}), "--field id=ID --ignore-case"),
        ("+49 170 555", record({"note": "call +49 170 555!"}), "--field note=ID --in-text"),
        ("张三丰先生", record({"note": "请联系张三丰先生吧"}), "--field note=ID --in-text"),
        (UUID, record({"link": f"/users/{UUID.upper()}/a"}), "--field link=ID --in-text"),
        (4711, record({"id": "4711.0"}), "--field id=ID --ignore-spelling"),
        (4711, record({"id": "004711"}), "--field id=ID --ignore-spelling"),
        (4711, record({"id": "4,711"}), "--field id=ID --ignore-spelling"),
        (4711, record({"id": "4.711E3"}), "--field id=ID --ignore-spelling"),
        ("004711", record({"id": 4711}), "--field id=ID --ignore-spelling"),
        (4711, record({"ref": "C-004711"}), "--field ref=ID --ignore-spelling --in-text"),
        (4711, record(key=f"order-{4711:020}"), "--key ID --ignore-spelling --in-text"),
        (4711, record({"n": {"scale": 2, "value": 4711}}), "--field n.value=ID"),
        ("anna", record({"n": {"scale": 5, "value": "Anna"}}), "--field n.value=ID --ignore-case"),
        (4711, record({"before": {"id": 4711}, "after": None}), "--field before.id=ID"),
        (4711, record({"id": decimal(4711)}), "--field id=ID --decimal-scale 0"),
        (4711, record({"id": decimal(471100)}), "--field id=ID --decimal-scale 2"),
        (4711, record({"n": {"scale": 1, "value": decimal(47110)}}), "--field n=ID"),
        (4711, record(key={"scale": 0, "value": decimal(4711)}), "--key ID"),
        (
            4711,
            record(headers={"n": {"scale": 0, "value": decimal(4711)}}),
            "--header-field n.value=ID --decimal-scale 0",
        ),
        (4711, record("1,4711,12"), "--field .=ID --in-text"),
        (4711, record((4711).to_bytes(8)), "--field .=ID"),
        (4711, record(key={"id": 4711, "shop": 1}), "--key-field id=ID"),
        (4711, record(key="eu:4711"), "--key ID --in-text"),
        (4711, record(key=(4711).to_bytes(8)), "--key ID"),
        (4711, record(headers={"Customer-Id": "4711"}), "--header Customer-Id=ID"),
        (4711, record(headers={"who": '"4711"'}), "--header who=ID --in-text"),
        (4711, record(headers={"a.oldkey": {"id": 4711, "shop": 1}}), "--header-field a.oldkey.id=ID"),
    ],
)
def test_near_miss_advises_the_fewest_options_that_take_its_record(identifier, stored, option):
    for others in [], [f"other{letter}" for letter in "abcdefghijklmnopqrst"]:
        [sighting] = sightings(stored, People(fields={"id": [identifier, *others]}))
        assert (sighting.option, sighting.by_chance) == (option, False)
    assert takes(option, identifier, stored)
    for flag in {"--ignore-case", "--ignore-spelling"} & set(option.split()):
        assert not takes(option.replace(flag, ""), identifier, stored)


@pytest.mark.parametrize(
    ("identifier", "values"),
    [
        (4711, [47110, 14711, 104711, 4711.5, "0.4711", "x 47110", True, None, "c0ffee00-4711" + UUID[13:]]),
        (17, ["2026-01-17", "2026-01-02T17:17:17.17Z", "17.99", 170, "ab17" * 8]),
        (ANN, [f"jo{ANN}", f"{ANN}munity"]),
        (4711, ["47.11", "471.1", "4.7110", "4.711,5", "14.711", "1.4.711", "47-11", "9f3ab4711cd02e77"]),
        (20260117, ["2026-01-17", "2026-01-17 10:11", "202601.17"]),
        (PHONE, ["+49 170 1234568", "+49 170 12345678"]),
    ],
)
def test_value_that_only_shares_characters_with_an_identifier_is_no_near_miss_and_no_match(
    identifier, values
):
    stored = record({"id": values})
    assert sightings(stored, People(fields={"id": [identifier]})) == []
    assert not takes(LOOSEST, identifier, stored)


@pytest.mark.parametrize(
    ("identifier", "value"),
    [
        *((ANN, front + ANN) for front in ("mary-", "jo_", "d'", "d\u2019", "jo.", "jo+", "_", "1", "r&")),
        *((ANN, ANN + back) for back in ("-shop.de", ".pdf", ".au", "2", "_old", "\u0331", "@relay.de")),
        (ANN, f"Mary <mary-{ANN}>"),
        (ANN, "/join?who=mary-ann%40example.com"),
        *(("ann", value) for value in (f"mary-{ANN}", "bob@mail.ann.de", "ann2")),
        *((4711, value) for value in ("ab4711cd", "ab4711", "4711cd", "C004711", "bob.4711@example.com")),
        ("weiss@x.de", "weiß@x.de"),
        ("weiß@x.de", "WEISS@x.de"),
        ("weiss@x.de", "Weiß <weiß@x.de>, edelweiss@x.de"),
        ("fin@x.de", "\ufb01n@x.de"),
        *((4711, value) for value in ("4.711", "4.711,00", "Kunde 4.711.", "customer 4,711", "+49 30 4711")),
        ("4.711", "4711"),
        (PHONE, "0049 170 1234567"),
        (PHONE, "call +49 170 1234567 (2 times)"),
        ("0170 1234567", "0170/123 45 67"),
    ],
)
def test_value_that_may_be_somebody_elses_is_a_near_miss_that_only_its_whole_value_takes(identifier, value):
    stored = record(json.dumps({"id": value}, ensure_ascii=False))
    assert not takes(LOOSEST, identifier, stored)
    [sighting] = sightings(stored, People(fields={"id": [identifier]}))
    assert (sighting.option, sighting.is_doubtful) == ("--field id=VALUE", True)
    assert takes("--field id=ID", value, stored)


def test_short_identifier_counts_as_chance_only_in_unrelated_places():
    value = {"before": {"id": 17}, "customerId": {"long": 17}, "quantity": 17, "product_id": 17, "n": "17 kg"}
    found = sightings(record(value, key="eu-17"), People(fields={"customer.id": [17]}))
    assert [each.name for each in found if not each.by_chance] == [".", "before.id", "customerId.long"]
    assert [each.name for each in found if each.by_chance] == ["quantity", "product_id", "n"]


def test_record_with_an_encrypted_field_is_not_whole_without_the_keys(tmp_path):
    keyring = keyring_at(tmp_path / "keyring")
    keyring.create()
    value, headers = Payloads(keyring, fields={"t": ["/email"]}).seal(
        "t", json.dumps({"id": 1, "email": ANN})
    )
    people, stored = People(keys=[ANN]), (b"1", value, list(headers))
    assert examined(stored, people) == ([], False)

    with_keys = RecordMatcher(None, "t", people, Payloads(keyring, plain=["t"]), "")
    opened = NearMissFinder(people).examine(with_keys, *stored)
    assert ([each.option for each in opened.sightings], opened.is_whole) == (["--field email=ID"], True)


def test_record_that_is_nested_too_deeply_is_a_near_miss_or_not_whole():
    stored = record('{"tree": ' + '{"a": ' * 600 + "1" + "}" * 600 + ', "who": 4711}')
    seen = examined(stored, People(keys=[4711]))
    assert seen.sightings or not seen.is_whole


def test_ignoring_case_also_applies_to_the_name_of_a_header():
    stored = record(headers={"Customer": "ANN"})
    assert takes("--header customer=ID --ignore-case", "ann", stored)
    assert not takes("--header customer=ID", "ANN", stored)


def test_places_of_a_search_withhold_a_name_that_may_be_a_persons():
    fields = {"customer.id": ["annie"], "by.ANNIE.id": [7], f"by.{ANN}.id": [7]}
    assert People(keys=[7], fields=fields, ignore_case=True).described_places() == [
        "key, ignoring case",
        "field customer.id, ignoring case",
        "field number 3 (its name is withheld), ignoring case",
        "field number 4 (its name is withheld), ignoring case",
    ]


def test_near_misses_in_ever_new_places_are_all_counted_in_bounded_memory():
    people, counted = People(keys=[4711]), TopicNearMisses("t")
    finder, matcher = NearMissFinder(people), RecordMatcher(None, "t", people, None, "")
    for offset in range(1000):
        name = "".join(chr(ord("a") + int(digit)) for digit in str(offset))
        counted.add(finder.examine(matcher, *record({name: 4711})).sightings, NearMissPosition(0, offset))
    assert (counted.records, len(counted.places)) == (1000, near_misses.SIGHTINGS_MAX)


def test_work_for_a_record_does_not_grow_with_the_number_of_identifiers(monkeypatch):
    stored, lookups = record({"note": "from user77@example.com", "n": [1, 2]}), []
    for count in 1_000, 9_000:
        people = People(keys=[f"user{10_000 + n}@example.com" for n in range(count)])
        assert people.index
        with monkeypatch.context() as patch:
            forms = []
            patch.setattr(
                spelling_variants, "_normal_form", lambda text, forms=forms: forms.append(text) or text
            )
            assert sightings(stored, people) == []
        lookups.append(len(forms))
    assert lookups[0] == lookups[1] < 10


@pytest.mark.parametrize("wrong", [{"decimal_scale": -1}, {"decimal_scale": "2"}, {"ignore_case": "no"}])
def test_people_with_a_wrong_comparison_are_refused(wrong):
    with pytest.raises(WrongArgument):
        People(keys=[1], **wrong)
