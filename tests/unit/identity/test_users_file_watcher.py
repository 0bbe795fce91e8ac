"""Reading the users file and following it: what is taken over, and what leaves everything as it was."""

from __future__ import annotations

import logging
import os
from pathlib import Path

import pytest

from rivven.core.reloadable_file import ReloadableFile
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.identity.user_files import UsersFileError
from rivven.identity.users import FileUser, Users
from rivven.identity.users_file_watcher import FILE_BYTES_MAX, UsersFile, read_users_file
from rivven.telemetry import Metrics
from tests.unit.identity.directory import Store, Stored
from tests.unit.identity.hashes import HASH, VERIFIER


def refused(metrics: Metrics) -> float:
    family = next(family for family in metrics.families() if family.name == "rivven_users_file_refused")
    return next(child.value for _, child in family.children())  # type: ignore[union-attr]


def read(path: Path) -> tuple[bytes, dict[str, FileUser], str | None]:
    return read_users_file(ReloadableFile("auth.users_file", path, FILE_BYTES_MAX, "`users: {}`", Metrics()))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    made = tmp_path / "users.yaml"
    made.touch(mode=0o600)
    return made


def test_world_readable_users_file_warns_and_world_writable_one_is_refused(path: Path) -> None:
    path.write_text(f"users: {{ann: {{password_hash: '{HASH}'}}}}\n")
    path.chmod(0o640)
    assert read(path)[1:] == ({"ann": FileUser("ann", verifiers=(VERIFIER,))}, None)
    path.chmod(0o644)
    assert "chmod o-r" in str(read(path)[2])
    path.chmod(0o646)
    with pytest.raises(UsersFileError, match="may change the file: chmod o-w"):
        read(path)


def test_missing_or_huge_users_file_gives_a_one_line_error(tmp_path: Path) -> None:
    with pytest.raises(UsersFileError, match=r"none\.yaml: No such file"):
        read(tmp_path / "none.yaml")
    huge = tmp_path / "huge.yaml"
    huge.write_bytes(b"#" * (FILE_BYTES_MAX + 1))
    with pytest.raises(UsersFileError, match="larger than"):
        read(huge)


@pytest.fixture
def mounted(tmp_path: Path) -> Path:
    """As Kubernetes mounts a secret: `next` waits to take the place of `data`."""
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        write(tmp_path / name / "users.yaml", f"users: {{{name}: {{}}}}\n")
    (tmp_path / "data").symlink_to("one")
    (tmp_path / "next").symlink_to("two")
    (tmp_path / "users.yaml").symlink_to("data/users.yaml")
    return tmp_path


def write(path: Path, text: str | None) -> None:
    """This content, or no file."""
    if text is None:
        path.unlink()
    else:
        path.touch(mode=0o600)
        path.write_text(text)


class TestFollowing:
    """The file as a running broker sees it."""

    def follow(self, path: Path, store: Store | None = None) -> tuple[UsersFile, Users, Metrics]:
        users, metrics = Users(store or Store()), Metrics()
        return UsersFile(path, users, metrics), users, metrics

    async def test_password_file_is_reloaded_and_keeps_its_verifiers_if_unchanged(self, path) -> None:
        secret = path.with_name("password")
        write(secret, "First-password-1\n")
        write(path, f"users: {{ann: {{password_file: {secret}}}}}\n")
        file, _, metrics = self.follow(path)
        file.load()
        await file.poll_once()
        first = read(path)[1]["ann"].verifiers
        assert len(first) == 2 and read(path)[1]["ann"].verifiers == first
        write(secret, "weak")
        assert await file.poll_once() and refused(metrics)
        write(secret, "Second-password-2")
        assert await file.poll_once() and not refused(metrics)
        assert read(path)[1]["ann"].verifiers != first

    @pytest.mark.parametrize(
        ("keys", "reason"),
        [
            ("password_file: beside", "must be an absolute path"),
            ("password_file: [/a]", "must be an absolute path"),
            ("password_file: /no/such", "No such file"),
            (f"password_file: /a, password_hash: '{HASH}'", "only one of them"),
        ],
    )
    def test_invalid_password_file_is_named_in_the_error(self, path, keys, reason) -> None:
        write(path, f"users: {{ann: {{{keys}}}}}\n")
        with pytest.raises(UsersFileError, match=f"line 1: users.ann.password_file: .*{reason}"):
            read(path)

    async def test_changed_users_file_is_loaded_and_reported(self, path: Path) -> None:
        write(path, "users: {ann: {}}\n")
        file, users, metrics = self.follow(path)
        file.load()
        assert users.names() == ["ann"]
        told: list[list[str]] = []
        file.changed = lambda: told.append(users.names())
        assert not await file.poll_once()
        write(path, "users: {ann: {}, bob: {groups: [dev]}}\n")
        assert await file.poll_once()
        assert told == [["ann", "bob"]]
        assert refused(metrics) == 0

    async def test_invalid_users_file_is_ignored_until_a_valid_one_replaces_it(
        self, path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        write(path, "users: {ann: {}}\n")
        file, users, metrics = self.follow(path)
        file.load()
        told: list[int] = []
        file.changed = lambda: told.append(1)
        version = users.version
        for wrong in ("users: {ann: {}, bob: 7}\n", "users: [\n", "", "us", "\n"):
            write(path, wrong)
            with caplog.at_level(logging.ERROR, "rivven.auth"):
                assert await file.poll_once()
            assert (users.names(), users.version, refused(metrics)) == (["ann"], version, 1)
        write(path, None)
        assert await file.poll_once()
        assert users.names() == ["ann"]
        assert told == []
        assert "users.bob: must be a mapping" in caplog.text
        assert "No such file" in caplog.text
        write(path, "users: {eve: {}}\n")
        assert await file.poll_once()
        assert (users.names(), refused(metrics), told) == (["eve"], 0, [1])

    async def test_users_file_is_reloaded_after_the_symlink_swap_of_a_mounted_secret(
        self, mounted: Path
    ) -> None:
        file, users, _ = self.follow(mounted / "users.yaml")
        file.load()
        assert users.names() == ["one"]
        os.replace(mounted / "next", mounted / "data")
        assert await file.poll_once()
        assert users.names() == ["two"]

    def test_invalid_users_file_or_duplicate_name_is_fatal_at_start(self, path: Path) -> None:
        write(path, "users: {ann: 7}\n")
        with pytest.raises(StartFailed, match=r"auth\.users_file: .*users\.ann: must be a mapping") as told:
            self.follow(path)[0].load()
        assert told.value.exit_code == ExitCode.CONFIG
        write(path, "users: {ann: {}}\n")
        store = Store(Stored("ann", verifiers=(VERIFIER,)))
        with pytest.raises(
            StartFailed, match="defined both in the users file and in the metadata: ann"
        ) as told:
            self.follow(path, store)[0].load()
        assert "rivven user delete" in told.value.hint
