"""A roles file is followed, and one that cannot be used takes nobody's role away."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

from rivven.core.start_failures import StartFailed
from rivven.rights import role_loader
from rivven.rights.role_loader import RolesFile
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from tests.unit.rights.role_sources import Store
from tests.unit.waiting import until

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


@pytest.mark.parametrize("stored_meanwhile", [False, True])
async def test_loop_runs_while_the_roles_file_is_parsed_and_a_reload_waits_for_the_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stored_meanwhile: bool
) -> None:
    path, store = tmp_path / "roles.yaml", Store()
    directory = RoleDirectory(lambda: store)
    path.write_text(BINDING)
    file = RolesFile(path, directory, Metrics())
    file.open()
    parsing, may_end, parse_roles = threading.Event(), threading.Event(), role_loader.parse_roles

    def slowly(*arguments):
        parsing.set()
        assert threading.current_thread() is not threading.main_thread()
        may_end.wait(60)
        return parse_roles(*arguments)

    monkeypatch.setattr(role_loader, "parse_roles", slowly)
    path.write_text("roles:\n  shipping: {}\nbindings:\n  shipping: {users: [alice]}\n")
    reload = asyncio.create_task(file.watched.reload())  # SIGHUP does this.
    await until(parsing.is_set)
    assert not reload.done() and directory.roles_of("alice", ()) == ("readonly",)
    if stored_meanwhile:
        store.put("shipping")
    may_end.set()
    assert bool(await reload) == stored_meanwhile
    assert directory.roles_of("alice", ()) == (("readonly",) if stored_meanwhile else ("shipping",))
