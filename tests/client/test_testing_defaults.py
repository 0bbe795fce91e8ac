"""Somebody's tests with `rivven_broker` run beside a broker that is their default, and do not reach it."""

import json
import os

import pytest

from rivven.testing import Broker
from tests.client.other_project import run_tests

pytestmark = pytest.mark.slow

PROJECT = """
import os
import subprocess
import sys
from pathlib import Path

import pytest

from rivven_client import ProfileError
from rivven_client.sync import Producer


def send(value, **login):
    with Producer(**login) as producer:
        producer.send("orders", value)


@pytest.fixture
def application():
    with pytest.raises(ProfileError, match="rivven_broker"):
        send(b"by a fixture")


def test_own_fixture_comes_first(application, rivven_broker):
    pass


def test_wider_scope(rivven_broker_session):
    with pytest.raises(ProfileError):
        send(b"beside the session's broker")


def test_late_request(request):
    request.getfixturevalue("rivven_broker")
    with pytest.raises(ProfileError):
        send(b"after a late request")


def test_command(rivven_broker):
    command = [Path(sys.executable).with_name("rivven"), "produce", "orders", "by a command"]
    assert "no server to connect to" in subprocess.run(command, capture_output=True, text=True).stderr


@pytest.mark.rivven(topics=["orders"])
def test_own_variable(rivven_broker, monkeypatch):
    monkeypatch.setenv("RIVVEN_SERVERS", rivven_broker.bootstrap_servers)
    monkeypatch.setenv("RIVVEN_TLS", "off")
    send(b"by the test's variable")
    assert len(rivven_broker.records("orders")) == 1


@pytest.mark.rivven(topics=["orders"])
def test_own_default_profile(rivven_broker, monkeypatch, tmp_path):
    (tmp_path / "rivven").mkdir()
    profile = {"bootstrap.servers": rivven_broker.bootstrap_servers}
    (tmp_path / "rivven/profiles.yaml").write_text(str({"default": "t", "profiles": {"t": profile}}))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    send(b"by the test's profile")
    assert len(rivven_broker.records("orders")) == 1


def test_named_profile(rivven_broker):
    send(b"named", profile="production")


def test_without_the_fixture():
    send(b"without the fixture")
"""


def test_tests_with_the_fixture_reach_their_users_broker_only_by_naming_it(tmp_path):
    with Broker(topics=["orders"]) as production:
        servers = production.bootstrap_servers
        profiles = {"default": "production", "profiles": {"production": {"bootstrap.servers": servers}}}
        for folder in ("config/rivven", "data/dev"):
            (tmp_path / folder).mkdir(parents=True)
        files = {
            "config/rivven/profiles.yaml": json.dumps(profiles),
            "data/dev/client.properties": f"bootstrap.servers={servers}",
            "test_shop.py": PROJECT,
        }
        shell = {
            "XDG_CONFIG_HOME": str(tmp_path / "config"),
            "RIVVEN_PROFILE": "production",
            "RIVVEN_SERVERS": servers,
        }
        run_tests(tmp_path, files, "0", variables=shell)
        assert [record.value for record in production.records("orders")] == [b"named", b"without the fixture"]


def test_test_broker_does_not_use_the_data_directory_of_its_users_shell(tmp_path, monkeypatch):
    monkeypatch.setenv("RIVVEN_DATA_DIR", str(tmp_path))
    with Broker(topics=["orders"]):
        assert os.listdir(tmp_path) == []
