"""A command that we print reaches the broker that printed it, although another profile is the default."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from rivven_cli.exits import Exit
from rivven_cli.main import cli
from rivven_cli.pasted_commands import TYPED, add_typed_options
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.shipped.broker import ShippedBroker


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    with quick_broker(tmp_path_factory.mktemp("pasted"), {"delete.topic.grace.ms": 86_400_000}) as running:
        yield running


@pytest.fixture
def rivven(broker: ShippedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Terminal:
    """The default profile lacks its brokers, so a command that falls back to it fails."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "rivven").mkdir()
    (tmp_path / "rivven/profiles.yaml").write_text("{default: other, profiles: {other: {client.id: x}}}")
    return Terminal(broker)


def paste(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    assert found is not None, text
    return run_command(shlex.split(found[1])[1:]).out


@pytest.mark.slow
def test_hints_of_results_errors_and_explanations_can_be_pasted(rivven: Terminal) -> None:
    rivven("topic create orders")
    deleted = rivven("topic delete orders --yes")
    assert "restored orders" in paste("to undo: (.*)", deleted.out + deleted.err)
    assert "admin" in paste("`(.*)`", rivven("user delete nobody --dry-run", Exit.NOT_FOUND).err)
    question = "authz explain --principal user:ann --action produce --resource topic:orders"
    paste("would allow it: (.*)", rivven(question).out)
    assert rivven(question).out.startswith("ALLOWED")


@pytest.mark.slow
def test_grant_for_a_denied_user_names_the_broker_and_not_its_credentials(rivven: Terminal) -> None:
    bob = rivven.as_user("bob", rivven.json("user create bob --generate")["password"])
    hint = bob("topic create own", Exit.DENIED).err
    [grant] = re.findall("grants that with `(.*?)`", hint)
    assert grant.startswith(f"rivven --bootstrap-server {rivven.broker.connection().bootstrap} --admin-url ")
    assert "--command-config" not in grant
    assert paste("`([^`]*)` says why", hint).startswith("DENIED: user:bob")


@pytest.mark.slow
def test_hint_names_the_profile_that_the_variable_has_chosen(
    rivven: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    login = rivven.broker.connection()
    (password := tmp_path / "password").write_text(login.account.password)
    create = ["profile", "create", "staging", "--bootstrap-server", login.bootstrap, "--ca", str(login.ca)]
    run_command([*create, "--user", login.account.user, "--password-file", str(password)])
    question = "authz explain --principal user:cy --action produce --resource topic:staged"
    with monkeypatch.context() as once:
        once.setenv("RIVVEN_PROFILE", "staging")
        advice = run_command(question.split()).out
    assert "would allow it: rivven --profile staging " in advice
    paste("would allow it: (.*)", advice)
    assert rivven(question).out.startswith("ALLOWED")


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ({"--bootstrap-server": "b:1"}, "--profile staging --bootstrap-server b:1"),
        ({"--profile": "typed"}, "--profile typed"),
        ({"--command-config": "file"}, "--command-config file"),
    ],
)
def test_variable_is_repeated_only_if_it_has_chosen_the_profile(
    typed: dict[str, str], expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RIVVEN_PROFILE", "staging")
    with click.Context(cli) as context:
        context.meta[TYPED] = typed
        assert add_typed_options("rivven user list") == f"rivven {expected} user list"


@pytest.mark.slow
def test_doctor_leaves_no_deleted_topic(rivven: Terminal) -> None:
    assert ": produced and consumed" in rivven("doctor").out
    assert "rivven-doctor" not in rivven("topic list --deleted").out


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("see `rivven user list`", "see `rivven --profile 'a b' --namespace dev user list`"),
        ("next: rivven erase cancel 7", "next: rivven --profile 'a b' --namespace dev erase cancel 7"),
        ("rivven --tenant acme role list", "rivven --profile 'a b' --tenant acme role list"),
        ("run `rivven --profile c doctor`", None),
        ("run `rivven tls inspect`", None),
        ("see `rivven topic create --help`", None),
        ("rivven is a broker", None),
    ],
)
def test_only_commands_that_connect_get_the_options_and_only_once(line: str, expected: str | None) -> None:
    with click.Context(cli) as context:
        context.meta[TYPED] = {"--profile": "a b", "--namespace": "dev", "--timeout": 3.0}
        assert add_typed_options(add_typed_options(line)) == (expected or line)
