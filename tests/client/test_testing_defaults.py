"""Somebody's tests with `rivven_broker` run beside a broker that is their default, and do not reach it."""

import json
import os

import pytest
from confluent_kafka import Producer

from rivven.testing import Broker
from tests.client.other_project import run_tests
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

PROJECT = """
import os
import subprocess
import sys
from pathlib import Path

import pytest

from rivven_client import ProfileError
from rivven_client.sync import Producer

RIVVEN = Path(sys.executable).with_name("rivven")
os.environ["RIVVEN_PROFILE"] = "production"  # As if the application had loaded a file .env.


def send(value, **login):
    with Producer(**login) as producer:
        producer.send("orders", value)


@pytest.fixture
def application():
    with pytest.raises(ProfileError, match="rivven_broker"):
        send(b"by a fixture")


@pytest.fixture(scope="module")
def shared_client():
    with pytest.raises(ProfileError):
        Producer()


def test_that_sets_up_a_fixture_for_a_later_test_with_a_broker(shared_client):
    pass


def test_that_shares_it(shared_client, rivven_broker):
    pass


def test_cleared_variables(rivven_broker, monkeypatch):
    for name in os.environ.keys() - {"XDG_CONFIG_HOME"}:
        monkeypatch.delenv(name)
    with pytest.raises(ProfileError):
        send(b"without variables")


def test_new_profile(rivven_broker):
    command = [RIVVEN, "profile", "create", "t", "--bootstrap-server", "127.0.0.1:1", "--admin-url=", "--use"]
    assert "XDG_CONFIG_HOME" in subprocess.run(command, capture_output=True, text=True).stderr


def test_own_fixture_comes_first(application, rivven_broker):
    pass


def test_late_request(request):
    request.getfixturevalue("rivven_broker")
    with pytest.raises(ProfileError):
        send(b"after a late request")


def test_command(rivven_broker):
    command = [RIVVEN, "produce", "orders", "by a command"]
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


@pytest.mark.parametrize("run", range(2))
def test_late_request_of_a_wider_scope(request, run):
    request.getfixturevalue("rivven_broker_session")
    with pytest.raises(ProfileError):
        send(b"beside the session's broker")
"""

OWN_BROKER = """
import os

from rivven.testing import Broker
from rivven_client.sync import Producer


def test_variable_from_before_the_tests_that_names_a_test_broker(rivven_broker):
    with Producer() as producer:
        producer.send("orders", b"tea")
    assert len(broker.records("orders")) == 1


broker = Broker(topics=["orders"]).start()
os.environ.update(RIVVEN_SERVERS=broker.bootstrap_servers, RIVVEN_TLS="off")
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
            "RIVVEN_SERVERS": servers,
        }
        run_tests(tmp_path, files, "0", variables=shell)
        assert [record.value for record in production.records("orders")] == [b"named", b"without the fixture"]


def test_variable_that_names_a_test_broker_is_not_hidden(tmp_path):
    run_tests(tmp_path, {"test_shop.py": OWN_BROKER}, "0")


def test_test_broker_takes_its_settings_but_no_files_from_its_users_shell(tmp_path, monkeypatch):
    monkeypatch.setenv("RIVVEN_DATA_DIR", str(tmp_path))
    monkeypatch.setenv("RIVVEN_AUDIT__LOG_PATH", str(tmp_path / "audit.log"))
    monkeypatch.setenv("RIVVEN_BROKER__NUM_PARTITIONS", "5")
    with Broker() as broker:
        producer = Producer(broker.settings_for("confluent"))
        assert len(until(lambda: producer.list_topics("new", 30).topics["new"].partitions)) == 5
        assert os.listdir(tmp_path) == []
