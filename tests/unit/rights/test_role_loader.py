"""A roles file is followed, and one that cannot be used takes nobody's role away."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.core.start_failures import StartFailed
from rivven.rights.role_loader import RolesFile
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics

BINDING = "bindings:\n  readonly: {users: [alice]}\n"


@pytest.mark.parametrize(
    ("broken", "reason"),
    [("", "is empty"), (" \n", "is empty"), (BINDING[:-4], "ends within a line"), ("roles: [", "line")],
)
async def test_unusable_roles_file_keeps_the_previous_roles(
    tmp_path: Path, broken: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    path, directory = tmp_path / "roles.yaml", RoleDirectory()
    path.write_text(BINDING)
    file = RolesFile(path, directory, Metrics())
    file.open()
    assert directory.roles_of("alice", ()) == ("readonly",)
    path.write_text(broken)
    assert await file.watched.poll_once()
    assert directory.roles_of("alice", ()) == ("readonly",)
    assert reason in caplog.text
    path.write_text("roles: {}\n")
    assert await file.watched.poll_once()
    assert directory.roles_of("alice", ()) == ()


@pytest.mark.parametrize("text", ["", "\ufeff\n", "roles: ["])
def test_empty_or_broken_roles_file_is_refused_at_start(tmp_path: Path, text: str) -> None:
    path = tmp_path / "roles.yaml"
    path.write_text(text)
    with pytest.raises(StartFailed, match=r"authorization\.rbac\.file: .*roles\.yaml"):
        RolesFile(path, RoleDirectory(), Metrics()).open()
