"""The checks for authors of plug-ins find the usual faults. Ours pass them in tests/conformance."""

from __future__ import annotations

import hmac
from pathlib import Path

import pytest

from rivven.audit.file_sink import FileRules, FileSink
from rivven.log.files import OsFiles
from rivven.plugins import Authenticated, Decision, Identity, Opened, Principal, Refused, Rejected, WrappedKey
from rivven.testing import Broker, checks
from rivven.testing.given_plugins import register_plugins
from rivven_shared.clock import SystemClock

PASSWORD = "her-password"


class Right:
    async def check_password(self, name, password):
        return self.look_up(name) if password == PASSWORD else Refused("wrong password")

    def look_up(self, name):
        return Identity("ann", ["staff"]) if name.lower() == "ann" else Refused("unknown")


class EchoesTheName(Right):
    def look_up(self, name):
        return Identity(name, ["staff"]) if name.lower() == "ann" else Refused("unknown")


class TakesPatterns(Right):
    def look_up(self, name):
        return super().look_up("ann" if name == "an*" else name)


class ComparesOnlyAscii(Right):
    def check_password(self, name, password):
        return self.look_up(name) if hmac.compare_digest(password, PASSWORD) else Refused("wrong password")


class QuotesThePassword(Right):
    def check_password(self, name, password):
        return self.look_up(name) if password == PASSWORD else Refused(f"{password} is wrong")


def test_right_password_provider_passes_but_not_as_one_whose_directory_is_down() -> None:
    checks.check_password_provider(Right(), "ann", PASSWORD, groups=["staff"])
    with pytest.raises(AssertionError, match="must give Unavailable"):
        checks.check_provider_outage(Right(), "bob", PASSWORD)


@pytest.mark.parametrize(
    ("provider", "problem"),
    [
        (EchoesTheName, "the name 'ANN'"),
        (TakesPatterns, r"the name 'an\*'"),
        (ComparesOnlyAscii, "a wrong password must give Refused"),
        (QuotesThePassword, "quotes the password"),
    ],
)
def test_faulty_password_provider_fails(provider: type, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        checks.check_password_provider(provider(), "ann", PASSWORD)


def test_authorizer_that_answers_only_the_first_action_fails() -> None:
    class First:
        def authorize(self, subject, actions):
            return [Decision.allow("all")]

    with pytest.raises(AssertionError, match="one decision for each action"):
        checks.check_authorizer(First())


def test_mechanism_that_allows_a_second_guess_fails() -> None:
    class Endless:
        def __init__(self, *_):
            pass

        def step(self, token, now_ms):
            return Authenticated(Principal("User", "ann")) if token == b"right" else Rejected("wrong")

    with pytest.raises(AssertionError, match="a step after the end"):
        checks.check_mechanism(Endless, right=lambda _: b"right", wrong=lambda _: b"wrong")


def test_key_provider_that_does_not_encrypt_fails() -> None:
    class Transparent:
        name = "glass"

        def current_id(self, key):
            return "k1"

        def wrap(self, key, plain, context):
            return WrappedKey(self.name, "k1", plain)

        def unwrap(self, wrapped, context):
            return wrapped.blob

    with pytest.raises(AssertionError, match="contains the plain key"):
        checks.check_key_provider(Transparent())


def test_audit_file_passes_and_an_output_that_drops_lines_fails(private_path: Path) -> None:
    path = private_path / "audit.log"
    checks.check_audit_output(FileSink(OsFiles(), str(path), SystemClock(), FileRules()), path.read_bytes)

    class Forgetful:
        open = Opened

        def write(self, lines, durable):
            return ()

        def close(self):
            pass

    with pytest.raises(AssertionError, match="all lines must be there"):
        checks.check_audit_output(Forgetful(), bytes)


def test_test_broker_refuses_what_it_could_not_start_with(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="listeners"):
        Broker(config={"listeners": []})
    with pytest.raises(ValueError, match="top level"):
        register_plugins({"rivven.authorizers": {"mine": lambda: None}}, tmp_path)
