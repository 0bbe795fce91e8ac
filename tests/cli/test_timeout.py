"""`--timeout` and the login: it may take all of that time, and no more."""

from __future__ import annotations

import socket

import pytest

from rivven.testing import Broker
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker(topics=["t"], tls=True, users={"ann": "pw"}) as running:
        yield running


@pytest.fixture
def rivven(broker, tmp_path):
    file = tmp_path / "client.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in broker.settings_for("confluent").items()))
    return lambda *arguments: execute([RIVVEN, "--command-config", file, *arguments])


def test_slow_cli_login_may_use_the_entire_timeout(broker, rivven):
    with broker.slow(3.5, "SaslAuthenticate"):  # SCRAM asks twice.
        done = rivven("--timeout", "40", "topic", "list")
    assert (done.returncode, "t" in done.stdout.split()) == (0, True), done.stderr


@pytest.mark.parametrize("command", ["topic list", "consume t", "produce t x"])
def test_stalled_cli_login_fails_at_the_timeout(broker, rivven, command):
    with broker.slow(600, "SaslAuthenticate"):
        done = rivven("--timeout", "0.5", *command.split())
    assert done.returncode == 15, done.stderr


@pytest.mark.parametrize("command", ["topic list", "role list"])
def test_cli_timeout_error_names_a_server_that_accepts_but_never_answers(rivven, command):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        places = ["--bootstrap-server", address, "--admin-url", f"https://{address}"]
        done = rivven(*places, "--timeout", "0.5", *command.split())
    assert (done.returncode, f"{address} did not answer in 0.5 s" in done.stderr) == (15, True), done.stderr


def test_unresponsive_bootstrap_address_does_not_use_up_the_timeout_of_the_others(broker, rivven):
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        silent = [f"127.0.0.1:{each.getsockname()[1]}" for each in (first, second)]
        done = rivven("--bootstrap-server", ",".join([*silent, broker.bootstrap_servers]), "topic", "list")
    assert done.returncode == 0, done.stderr
