"""What changes of topics would destroy or skip."""

import pytest

from rivven.config.topic_settings import TOPIC_DEFAULTS
from rivven_shared.effects.retention import (
    WATCHED_SETTINGS,
    Contents,
    RetentionChange,
    count_records_before,
    describe_creation,
    describe_unchecked_change,
    settings_after,
    settings_reducing_retention,
)
from rivven_shared.effects.topics import NAMES_SHOWN, describe_deletion, describe_trim, find_trim_refusal

TIERED = {"remote.storage.enable": "true"}
COMPACT = {"cleanup.policy": "compact"}
HELD = Contents(records=100, expired=30, only_in_bucket=20, partition_bytes=5000)


def change(own, changes, defaults=TOPIC_DEFAULTS):
    old = TOPIC_DEFAULTS | own
    return RetentionChange("sales", old, settings_after(old, changes, defaults))


def test_every_watched_setting_is_a_topic_setting():
    assert TOPIC_DEFAULTS.keys() >= WATCHED_SETTINGS


@pytest.mark.parametrize(
    ("old", "new", "losing"),
    [
        (("delete", "7", "-1"), ("delete", "30", "-1"), []),
        (("delete", "7", "-1"), ("delete", "6", "9"), ["retention.bytes", "retention.ms"]),
        (("delete", "7", "-1"), ("delete", None, "-1"), ["retention.ms"]),
        (("delete", "7", "-1"), ("compact", "1", "-1"), ["cleanup.policy"]),
        (("compact", "7", "-1"), ("compact", "1", "1"), []),
        (("compact", "7", "-1"), ("delete", "-1", "-1"), []),
        (("compact", "7", "-1"), ("compact,delete", "7", "-1"), ["cleanup.policy"]),
        (("compact", "7", "-1"), ("compact, delete", "7", "-1"), ["cleanup.policy"]),
        (("delete", "7", "-1"), ("", "1", "1"), []),
    ],
)
def test_retention_change_counts_as_data_loss_only_if_it_removes_more(old, new, losing):
    names = ("cleanup.policy", "retention.ms", "retention.bytes")
    before, after = (dict(zip(names, values, strict=True)) for values in (old, new))
    assert settings_reducing_retention(before, after) == losing


@pytest.mark.parametrize(
    ("own", "changes", "expected"),
    [
        ({}, {"retention.ms": "30"}, [("deletes", 30)]),
        ({}, {"retention.ms": "-1"}, []),
        ({"retention.ms": "-1"}, {"retention.ms": None}, [("deletes", 30)]),
        ({"retention.ms": "1"}, {"retention.ms": None}, []),
        ({}, {"retention.bytes": "5000"}, [("deletes", 0)]),
        ({}, {"retention.bytes": "4999"}, [("deletes", 100)]),
        (TIERED, {"retention.bytes": "5000"}, [("deletes", 100)]),
        ({}, COMPACT, [("deletes", 100)]),
        (COMPACT, {"cleanup.policy": None}, [("deletes", 30)]),
        (TIERED, {"remote.storage.enable": "False"}, [("deletes", 20)]),
        (TIERED, {"remote.storage.enable": None, "retention.ms": "30"}, [("deletes", 50)]),
        (TIERED, {"local.retention.ms": "30"}, [("offloads", 0)]),
        (TIERED | {"local.retention.ms": "30"}, {"local.retention.ms": "-2"}, []),
        ({}, {"local.retention.ms": "30"}, []),
        (COMPACT, {"delete.retention.ms": "0"}, [("compacts", None)]),
        ({}, {"delete.retention.ms": "0"}, []),
        ({}, {"unclean.leader.election.enable": "true"}, [("risks", None)]),
    ],
)
def test_change_of_settings_counts_the_records_that_it_may_delete(own, changes, expected):
    assert [(each.kind, each.records) for each in change(own, changes).effects(HELD)] == expected


def test_what_is_unknown_counts_as_the_worst_case():
    reset = change({"retention.ms": "1"}, {"retention.ms": None}, defaults={})
    assert reset.oldest_kept_ms(1000) is None
    assert [each.records for each in reset.effects(Contents(records=100))] == [100]
    assert [each.records for each in reset.effects(Contents())] == [None]
    assert [each.records for each in describe_unchecked_change("sales", ["retention.ms"])] == [None]
    assert describe_unchecked_change("sales", ["segment.ms"]) == []
    held = {0: range(5, 10), 1: range(4), 2: range(2), 3: range(1)}
    assert count_records_before(held, {0: 7, 1: -1, 3: 9}) == 2 + 4 + 2 + 1


def test_effect_names_both_values_with_their_units():
    shorter = change({}, {"retention.ms": "30"})
    assert (shorter.oldest_kept_ms(1000), shorter.oldest_kept_ms(10)) == (970, 0)
    assert "from 7 d to 30 ms" in shorter.effects(HELD)[0].text


def test_new_topic_is_suspect_only_if_it_deletes_within_minutes():
    assert "only 30 ms" in describe_creation("sales", {"retention.ms": "30"})[0].text
    assert "without a unit" in describe_creation("sales", {"retention.ms": "3600"})[0].text
    assert "without a unit" not in describe_creation("sales", {"retention.ms": "60000"})[0].text
    for settings in (
        {},
        {"retention.ms": "-1"},
        {"retention.ms": "3600000"},
        COMPACT | {"retention.ms": "30"},
    ):
        assert describe_creation("sales", settings) == []


def test_trim_counts_what_each_group_has_not_read():
    positions = {"behind": {0: 2, 1: 0}, "nearly": {0: 9}, "ahead": {0: 10}, "elsewhere": {}}
    effects = describe_trim("sales", {0: range(5, 10)}, positions)
    assert [(each.target, each.records) for each in effects] == [("behind", 5), ("nearly", 1)]


def test_lists_of_groups_and_namespaces_are_bounded():
    many = [f"name-{number}" for number in range(NAMES_SHOWN + 5)]
    *groups, exports = describe_deletion("sales", 0, many, many)
    assert len(groups) == NAMES_SHOWN + 1 and "5 more" in groups[-1].text and "5 more" in exports.text
    assert len(describe_trim("sales", {0: range(1)}, {name: {0: 0} for name in many})) == NAMES_SHOWN + 1


def test_trim_is_refused_for_internal_mirrored_and_only_compacted_topics():
    usual = {"is_internal": False, "is_mirror": False, "policy": "compact,delete"}
    assert find_trim_refusal(**usual) is None
    for unusual in ({"is_internal": True}, {"is_mirror": True}, {"policy": "compact"}):
        assert find_trim_refusal(**usual | unusual)
