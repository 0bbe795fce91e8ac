"""`rivven profile` as people type it, and the profile it makes against the shipped broker."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
from pathlib import Path

import pytest

from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute


class Home:
    """The command with a configuration directory of its own."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def __call__(self, *arguments: object, text: str = "") -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")}
        return execute(
            [RIVVEN, *map(str, arguments)],
            input=text,
            cwd=self.directory,
            env={**environment, "XDG_CONFIG_HOME": str(self.directory)},
        )

    def ok(self, *arguments: object, text: str = "") -> str:
        done = self(*arguments, text=text)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path)


def test_a_login_piped_once_is_used_from_then_on(home: Home, broker: ShippedBroker) -> None:
    login = broker.connection()
    assert login.account is not None
    create = ["profile", "create", "here", "--bootstrap-server", login.bootstrap, "--ca", login.ca]
    said = home.ok(
        *create, "--user", login.account.user, "--password-file", "-", "--use", text=login.account.password
    )
    assert login.account.password not in said
    assert json.loads(home.ok("cluster", "info", "-o", "json"))["controller"] == 1
    assert home(*create).returncode == 14
    home.ok("profile", "create", "other", "--bootstrap-server", "localhost:1")
    home.ok("profile", "use", "other")
    assert [
        (load["name"], load["default"]) for load in json.loads(home.ok("profile", "list", "-o", "json"))
    ] == [
        ("here", False),
        ("other", True),
    ]
    assert json.loads(home.ok("--profile", "here", "cluster", "info", "-o", "json"))["controller"] == 1
    assert home("profile", "use", "nobody").returncode == 13


def test_a_password_is_asked_for_once_and_not_shown(home: Home) -> None:
    ours, theirs = pty.openpty()
    command = [RIVVEN, "profile", "create", "typed", "--bootstrap-server", "localhost:1", "--user", "alice"]
    environment = {**os.environ, "XDG_CONFIG_HOME": str(home.directory)}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        shown = b""
        while b"Password:" not in shown:
            assert select.select([ours], [], [], 30)[0], shown
            shown += os.read(ours, 4096)
        os.write(ours, b"Canary-41!\n")
        while b"stored" not in shown:
            assert select.select([ours], [], [], 30)[0], shown
            shown += os.read(ours, 4096)
        assert process.wait(30) == 0
    os.close(ours)
    assert b"Canary" not in shown
    assert (home.directory / "rivven/typed.sasl.password").read_text() == "Canary-41!\n"


def test_a_client_file_becomes_a_profile_without_its_secret(home: Home, broker: ShippedBroker) -> None:
    login = broker.connection()
    assert login.account is not None
    source = login.librdkafka_file(home.directory / "client.properties")
    shown = home.ok("profile", "create", "taken", "--from", source, "--use", "-o", "json")
    source.unlink()
    assert login.account.password not in shown + (home.directory / "rivven/profiles.yaml").read_text()
    assert json.loads(home.ok("cluster", "info", "-o", "json"))["controller"] == 1


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], "Name the brokers"),
        (["--bootstrap-server", "x", "--set", "sasl.password=Canary-41!"], "others can read arguments"),
        (["--bootstrap-server", "x", "--user", "u"], "No terminal to ask"),
        (["--bootstrap-server", "x", "--user", "u", "--password-file", "-"], "is empty"),
        (["--bootstrap-server", "x", "--ca", "no-such-file"], "does not exist"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_what_makes_no_profile_is_said_and_nothing_is_written(
    home: Home, arguments: list[str], expected: str
) -> None:
    done = home("profile", "create", "new", *arguments)
    assert done.returncode == 2
    assert expected in done.stderr
    assert "Canary" not in done.stderr
    assert list(home.directory.iterdir()) == []


@pytest.mark.parametrize(
    ("arguments", "protocol"),
    [
        ([], "PLAINTEXT"),
        (["--tls"], "SSL"),
        (["--user", "u", "--password-env", "P"], "SASL_SSL"),
        (["--user", "u", "--password-env", "P", "--no-tls"], "SASL_PLAINTEXT"),
        (["--set", "security.protocol=SSL"], "SSL"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_password_is_never_sent_in_plain_unasked(home: Home, arguments: list[str], protocol: str) -> None:
    made = home.ok("profile", "create", "new", "--bootstrap-server", "x:1", *arguments, "-o", "json")
    assert json.loads(made)["settings"]["security.protocol"] == protocol
