"""When a trail on a disk counts as complete."""

from types import SimpleNamespace

import pytest

from rivven.log.identity import LOCK_NAME
from rivven_cli.audit.save_trail import _has_ended


@pytest.mark.parametrize(
    ("state", "has_lock_file", "ended"),
    [("member", True, True), ("member", False, False), ("removed", False, True)],
)
def test_member_that_seems_down_has_ended_only_if_its_data_directory_is_seen_unlocked(
    tmp_path, state, has_lock_file, ended
):
    if has_lock_file:
        (tmp_path / LOCK_NAME).touch()
    trails = [SimpleNamespace(node=3, state=state)]
    assert _has_ended(tmp_path / "audit/audit.log", trails, running=[]) is ended
    assert not _has_ended(
        tmp_path / "audit/audit.log", [SimpleNamespace(node=3, state="member")], running=[3]
    )
