"""What the built-in patterns find, and what they leave alone. All numbers and addresses are synthetic."""

import json
import random
import re
from pathlib import Path

import pytest
import re2

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.patterns import Matcher
from rivven.rules.rule import DetectPii, SeverityAction, TextPattern
from tests.unit.rules import ordinary_events
from tests.unit.rules.harness import Rules, batch_of, records_of

NAMES = list(BUILTIN_PATTERNS)
ALL = Matcher([(name, "", True) for name in NAMES])
RESULTS = (Path(__file__).parents[3] / "benches/RESULTS.md").read_text()
FIGURES = RESULTS.split("### Detection of personal data")[1].split("\n#")[0]
GAPS = " ", "-", "\u00a0", "\u202f", "\u2009", "\u2011", "\u2013"
VISA, IBAN = "4012 8888 8888 1881", "DE89 3704 0044 0532 0130 00"

SPELLINGS = {
    "credit_card": [
        *(VISA.replace(" ", gap) for gap in (*GAPS, "", ".", "  ", " - ", "\t", "\n", "+")),
        *("3714\u00a0496353\u00a098431", "4222222222222", "30569309025904", "6200000000000005"),
    ],
    "iban": [
        *(IBAN.replace(" ", gap) for gap in (*GAPS, "", ".")),
        *(IBAN.lower(), "DE 89 37040044 0532013000", "NO9386011117947", "nl91abna0417164300"),
        *(
            "GB82 WEST 123456 98765432",
            "Fr14 2004 1010 0505 0001 3m02 606",
            "MT84MALT011000012345MTLCAST001S",
        ),
    ],
    "ssn": ["219 09 9999", "219\u201109\u20119999", "219.09.9999", "219\u00a009\u00a09999"],
    "email": [
        *("pat.o'neill@example.org", "d\u2019arcy@example.org", "r&d@example.org", "zoe\u0308@example.org"),
        *(
            "иван@пример.испытание",
            "用户@例子.测试",
            "a@example.xn--zckzah",
            "kim%2Bx%40example.org",
            "a@2x.example",
        ),
    ],
    "ip_address": ["2001:db8:7::", "::ffff:192.0.2.8", "64:ff9b::192.0.2.8", "192.168.001.010", "fe80::1"],
    "phone": [
        *("+44 7700 900461".replace(" ", gap) for gap in (*GAPS, "", ".")),
        *(
            "+44 (0)20 7946 0958",
            "(+44) 20 7946 0958",
            "+33.1.99.00.12.34",
            "+49 30/23125 123",
            "+1.2025550199",
        ),
        *("+1 202.555.0199", "1-202-555-0199", "202 555 0199", "(202)555-0199x12", "202-555-0199 ext. 7"),
        *(
            "020 7946 0958",
            "07700 900461",
            "07700900461",
            "01.99.00.12.34",
            "(02) 5550 1234",
            "0044 20 7946 0958",
        ),
    ],
}


def shown(text, matcher=ALL):
    """The text with each finding replaced by its pattern's name."""
    raw = text.encode()
    for start, end, index in reversed(matcher.find(raw)):
        raw = raw[:start] + f"<{NAMES[index]}>".encode() + raw[end:]
    return raw.decode()


@pytest.mark.parametrize("name", NAMES)
def test_pii_patterns_find_a_complete_value_in_its_common_spellings(name):
    for value in SPELLINGS[name]:
        for frame in "{}", "Use {}, please.", "x='{}'", "[{}]", "It is {}. Bye", "{} or so":
            assert shown(frame.format(value)) == frame.format(f"<{name}>")


@pytest.mark.parametrize(
    "marked",
    [
        "<iban|DE89370400440532013000>EUR",
        "IBAN<iban|DE89370400440532013000>",
        "ref 2026<iban|DE89370400440532013000>",
        "<iban|BE68 5390 0754 7034> from Anna",
        "+<credit_card|4012888888881881>",
        "card<credit_card|4012888888881881>exp",
        "<credit_card|4012888888881881>D30122010000000000000F",
        "SSN: <ssn|219099999>",
        "Phone no.: <phone|555 0199>",
        "call me on <phone|2025550199>",
        "/calls/<phone|+447700900461>/12",
        "b'<email|kim@example.org>'",
        "<email|kim@example.org.pdf>",
        "?to=<email|kim@example.org>&cc=<email|lee@example.org>",
        "请联系<email|kim@example.org>",
        "http://<ip_address|192.0.2.8>/",
        "Broker/<ip_address|192.0.2.8>:9092",
        "Edge <ip_address|192.0.2.8>",
        "Mozilla/5.0 (X11) IP/<ip_address|192.0.2.8>",
        "server <ip_address|192.0.2.8>.log",
        "<ip_address|10.0.0.0>/8",
        "Mozilla/5.0 Chrome/140.0.1.2 from <ip_address|192.0.2.8>",
    ],
)
def test_pii_patterns_match_a_value_without_its_adjacent_characters(marked):
    text = re.sub(r"<\w+\|(.*?)>", r"\1", marked)
    assert shown(text) == re.sub(r"\|.*?>", ">", marked)


def test_phone_number_or_iban_is_not_detected_as_a_credit_card():
    for number in range(200):
        for layout in "+447700900{:03}", "+49 3023 1250 0{:03}", "+4930231250{:03}", "+6221555001{:03}":
            assert shown(layout.format(number)) == "<phone>"
        assert shown(f"447700900{number:03}") == f"447700900{number:03}"
        account = f"5000 0000 0000 0{number:03} 00"
        assert shown(f"DE{98 - int(account.replace(' ', '') + '131400') % 97:02} {account}") == "<iban>"


def test_number_before_a_credit_card_leaves_no_part_of_the_card_unmasked():
    cards = Matcher([("credit_card", "", True)])
    assert shown("my+card+4222222222222", cards) == "my+card+<credit_card>"
    for number in range(5000, 5100):
        for gap in " ", "\n", "/":
            assert shown(f"{number}{gap}{VISA}", cards) in ("<credit_card>", f"{number}{gap}<credit_card>")


@pytest.mark.parametrize(
    ("name", "regex", "value"),
    [("phone", r"\d{10}", "2025550199"), ("ssn", r"\d{9}", "219099999"), ("iban", r"DE[\d_]+", IBAN)],
)
def test_pii_checksum_validation_accepts_separators_from_a_custom_regex(name, regex, value):
    value = value.replace(" ", "_").encode()
    assert Matcher([(name, regex, True)]).find(value) == [(0, len(value), 0)]


def test_pii_prefilter_on_raw_bytes_misses_nothing_that_a_pattern_matches():
    r = random.Random(0)
    values = [value for each in SPELLINGS.values() for value in each]
    values += [
        "SSN: 219099999",
        "tel 5550199",
        "Telefon: (+ 49) 123456",
        "call us at 555/0199",
        "1::2",
        "1.2.3.4",
    ]
    texts = []
    for value in values * 12:
        at = r.randrange(len(value))
        texts.append(
            (value[:at] + r.choice(["", *"0159a ./-()\u00a0"]) + value[at + r.randrange(2) :]).encode()
        )
    for name, forms in BUILTIN_PATTERNS.items():
        matcher = Matcher([(name, "", True)])
        for form in forms:
            matches = [
                found.group() for found in map(re2.compile(form.regex.encode()).search, texts) if found
            ]
            assert matches
            # In Avro and Protobuf any bytes can stand before a text: its length, and the previous field.
            for match in matches:
                for before in (b"", b"\xff", b"0", b"4", b"x", b"120", b"x9872"):
                    assert matcher.may_hold(before + match), before + match


def test_pii_detection_tells_a_version_from_an_ip_address_by_the_field_name():
    rules = Rules(DetectPii((TextPattern("ip_address"),), (SeverityAction("mask", "high"),)))
    versions = {"app_version": "5.2.0.14", "osVersion": "10.0.1.3"}
    event = versions | {"conversion": "192.0.2.8", "version": "seen at 192.0.2.8"}
    (record,) = records_of(rules.write(batch_of(json.dumps(event).encode())).batch)
    assert json.loads(record.value) == versions | {"conversion": "****", "version": "seen at ****"}


def false_alarms(count):
    texts = {kind: ordinary_events.texts(kind, count) for kind in ordinary_events.KINDS}
    return {kind: sum(bool(ALL.find(text.encode())) for text in each) for kind, each in texts.items()}


def test_pii_patterns_find_nothing_in_ordinary_events():
    alarming = {kind for kind, count in false_alarms(200).items() if count}
    assert alarming <= set(re.findall(r"^\| ([\w ]+) \| [\d.]+ % \|", FIGURES, re.MULTILINE))


@pytest.mark.nightly
def test_published_results_state_the_false_positive_rate_of_the_pii_patterns():
    counts = false_alarms(5_000)
    stated = dict(re.findall(r"^\| ([\w ]+) \| ([\d.]+) % \|", FIGURES, re.MULTILINE))
    assert stated == {
        kind: f"{count / 50:.2g}" if count < 5_000 else "100" for kind, count in counts.items() if count
    }
    assert f"5,000 texts of each of {len(counts)} kinds" in FIGURES
    assert f"The other {list(counts.values()).count(0)} kinds" in FIGURES
