"""How a node's status of the backup is judged."""

import pytest

from rivven_shared.backup_findings import judge_backup

GOOD = {"backup": True, "age_seconds": 5.0, "interval_seconds": 600.0, "checked_ms": 1}
LOST = {"problem": "missing", "key": "backup/0/keys-2", "topic": ""}


@pytest.mark.parametrize(
    ("status", "codes"),
    [
        ({"backup": False, "age_seconds": 19.0}, ["BACKUP_OFF"]),
        ({"backup": False, "rehearsal": {"made_ms": 1}}, []),
        (GOOD, ["BACKUP_CURRENT"]),
        (GOOD | {"age_seconds": 1231.0}, ["BACKUP_NOT_CURRENT"]),
        (GOOD | {"age_seconds": None}, ["BACKUP_NOT_CURRENT"]),
        (GOOD | {"excluded_topics": ["readings"]}, ["BACKUP_CURRENT", "BACKUP_OMITS_TOPICS"]),
        (GOOD | {"age_seconds": None, "damaged_objects": 1, "damage": [LOST]}, ["BACKUP_DAMAGED"]),
        ({"backup": True, "problem": "no answer"}, ["BACKUP_NOT_CURRENT"]),
    ],
)
def test_backup_is_current_only_if_it_is_recent_checked_and_whole(status, codes):
    assert [finding.code for finding in judge_backup(status)] == codes


def test_partitions_of_a_new_leader_are_called_unchecked_without_a_warning():
    [finding] = judge_backup(GOOD | {"checked_ms": None})
    assert finding.code == "BACKUP_CURRENT" and "not checked yet" in finding.text


def test_topics_that_the_reader_may_not_see_are_found_but_not_named():
    topics = ["orders", "@acme/prod/salaries"]
    damage = [{"problem": "missing", "key": f"id-of-{name}/0/piece", "topic": name} for name in topics]
    status = GOOD | {"damaged_objects": 2, "damage": damage, "excluded_topics": topics}
    damaged, omitted = judge_backup(status, lambda name: name == "orders")
    assert damaged.text.endswith(": topic orders, topics that you may not see")
    assert omitted.text.endswith(": orders, topics that you may not see")
