"""The search for patterns remembers harmless names of JSON members. It misses nothing and keeps no value."""

import json

import pytest

from rivven.rules.field_selection import Selection
from rivven.rules.masks import Growth
from rivven.rules.pattern_search import _NAMES_KEPT, Inspector, Watches
from rivven.rules.rule import DataRule, DetectPii, SeverityAction, TextPattern
from rivven.rules.walk_json import JsonWalker
from tests.unit.rules.harness import TOKEN_KEY, Rules, batch_of

DETECT = DetectPii((TextPattern("email"),), (SeverityAction("mask", "high"),))


def names_kept_after(document):
    detecting = Watches([DataRule("r", ("t",), DETECT)], TOKEN_KEY, Growth())
    inspector = Inspector(Watches((), b"", Growth()), detecting, keys=False)
    data = json.dumps(document).encode()
    JsonWalker(Selection().root).walk(data, 0, len(data), (), inspector)
    return set(inspector._harmless_names)


@pytest.mark.parametrize("address", ["ann@example.com", "ann\\u0040example.com"])
def test_match_in_the_name_of_a_member_is_masked_in_every_record(address):
    rules = Rules(DETECT)
    record = f'{{"by": {{"{address}": {{"to": "{address}"}}}}, "cc": "{address}"}}'.encode()
    for _ in range(2):
        assert rules.stored(record).value == b'{"by": {"****": {"to": "****"}}, "cc": "****"}'
        assert {each.field for each in rules.scan(batch_of(record)).findings} == {"/by/*", "/by/*/to", "/cc"}


def test_detector_remembers_short_names_without_a_match_and_no_value():
    document = {"name": "Ann", "born": 1980, "tags": ["vip"], "ann@example.com": 1, "x" * 65: 1}
    assert names_kept_after(document) == {b"name", b"born", b"tags"}


def test_detector_remembers_a_bounded_number_of_names():
    assert 0 < len(names_kept_after({f"name{n}": 1 for n in range(3 * _NAMES_KEPT + 5)})) <= _NAMES_KEPT
