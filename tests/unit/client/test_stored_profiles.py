"""Writing profiles.yaml: what people wrote stays, what is written is read back, secrets are private files."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven_client.profile import ProfileError, read_profile
from rivven_client.stored_profiles import choose_default, store_profile, store_secret, stored_profiles

WRITTEN = """# mine
default: one   # for now
profiles:
    one:   # the first
        bootstrap.servers: "one:9092"
        sasl.username: 00123
        # a note
    two:
        bootstrap.servers: two:9092   # no port of its own

# the end
"""
SETTINGS = {"bootstrap.servers": "new:9092", "sasl.username": "no", "client.id": "größe: #1"}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "rivven" / "profiles.yaml"


def write(path: Path, text: str) -> None:
    path.parent.mkdir()
    path.write_text(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# only a comment",
        "profiles:\n",
        "default: x\nprofiles:",
        "default: x",
        WRITTEN,
        WRITTEN.replace("\n", "\r\n"),
        "{default: one, profiles: {one: {bootstrap.servers: a}}}",
        "profiles: {one: {bootstrap.servers: a}}  # short\n",
        "profiles:\n  one: {bootstrap.servers: a,\n    client.id: b}\ndefault: one",
        "profiles:\n  one: {}\n",
    ],
    ids=range(11),
)
@pytest.mark.parametrize("name", ["one", "new", "no", "007"])
def test_stored_profile_is_read_back_and_other_profiles_are_kept(path: Path, text: str, name: str) -> None:
    write(path, text)
    before = {profile.name: profile.settings for profile in stored_profiles(path)}
    store_profile(path, name, SETTINGS, default=True)
    found = read_profile(path, None, {})
    assert found is not None
    assert (found.name, found.settings) == (name, SETTINGS)
    after = {profile.name: profile.settings for profile in stored_profiles(path)}
    assert after == before | {name: SETTINGS}


def test_storing_a_profile_changes_only_its_own_lines_of_the_file(path: Path) -> None:
    write(path, WRITTEN)
    store_profile(path, "three", {"bootstrap.servers": "three:9092"})
    new = "    three:\n      bootstrap.servers: three:9092\n"
    assert path.read_text() == WRITTEN.replace("of its own\n", f"of its own\n{new}")
    store_profile(path, "two", {"bootstrap.servers": "2:9092"})
    choose_default(path, "two")
    assert path.read_text() == WRITTEN.replace("default: one ", "default: two ").replace(
        "        bootstrap.servers: two:9092   # no port of its own\n",
        f"      bootstrap.servers: 2:9092\n{new}",
    )


def test_storing_a_profile_keeps_the_files_symlink_and_permissions(path: Path, tmp_path: Path) -> None:
    real = tmp_path / "dotfiles.yaml"
    real.write_text(WRITTEN)
    real.chmod(0o644)
    path.parent.mkdir()
    path.symlink_to(real)
    store_profile(path, "new", SETTINGS)
    assert path.is_symlink()
    assert "new:9092" in real.read_text()
    assert real.stat().st_mode & 0o777 == 0o644
    assert [path.name for path in tmp_path.iterdir() if path.name.startswith(".")] == []


def test_profile_secrets_go_to_private_files_and_never_into_profiles_yaml(path: Path) -> None:
    with pytest.raises(ProfileError, match="must be a reference") as refused:
        store_profile(path, "new", {"sasl.password": "Canary-41!"})
    assert "Canary" not in str(refused.value)
    reference = store_secret(path, "new", "sasl.password", "Canary-41!")
    store_profile(path, "new", {"sasl.password": reference})
    assert Path(reference.removeprefix("file:")).stat().st_mode & 0o777 == 0o600
    assert path.stat().st_mode & 0o777 == 0o600
    assert "Canary" not in path.read_text()
    found = read_profile(path, "new", {})
    assert found is not None
    assert found.settings == {"sasl.password": "Canary-41!"}


def test_broken_profiles_file_is_named_in_the_error_and_left_unchanged(path: Path) -> None:
    write(path, "profiles: [\n")
    with pytest.raises(ProfileError, match="is not valid YAML"):
        store_profile(path, "new", SETTINGS)
    assert path.read_text() == "profiles: [\n"
    with pytest.raises(ProfileError, match="letters, digits"):
        store_profile(path, "../x", SETTINGS)
