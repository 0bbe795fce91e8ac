"""How `rivven doctor` judges a node's status of the backup."""

import pytest

from rivven_cli.doctor.backup import judge_backup

GOOD = {"backup": True, "age_seconds": 5.0, "interval_seconds": 600.0, "checked_ms": 1}
LOST = {"problem": "missing", "key": "backup/0/keys-2", "topic": ""}


@pytest.mark.parametrize(
    ("status", "results"),
    [
        ({"backup": False}, []),
        (GOOD, ["ok"]),
        (GOOD | {"age_seconds": 1231.0}, ["warning"]),
        (GOOD | {"age_seconds": None}, ["warning"]),
        (GOOD | {"excluded_topics": ["readings"]}, ["ok", "warning"]),
        (GOOD | {"age_seconds": None, "damaged_objects": 1, "damage": [LOST]}, ["failed"]),
        ({"backup": True, "problem": "no answer"}, ["warning"]),
        ({"backup": True, "age_seconds": 5.0}, ["skipped"]),
        (GOOD | {"checked_ms": None, "nodes_without_check": [2]}, ["skipped"]),
    ],
)
def test_doctor_calls_a_backup_ok_only_if_it_is_recent_checked_and_whole(status, results):
    assert [finding.result for finding in judge_backup(status)] == results


def test_doctor_claims_no_check_of_the_partitions_of_a_new_leader_and_does_not_warn():
    [finding] = judge_backup(GOOD | {"checked_ms": None})
    assert finding.result == "ok" and "not checked yet" in finding.found
