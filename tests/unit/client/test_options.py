"""A slip in the arguments of a client is refused: ignored, it could mean no TLS or no commits."""

import inspect

import pytest

from rivven_client import (
    Admin,
    Consumer,
    PipelinedClient,
    Producer,
    Record,
    Refused,
    ResilientClient,
    Unavailable,
)
from rivven_client.credentials import profile_for
from rivven_client.resilience import Resilience
from rivven_client.resilient import ResilientAdmin


@pytest.mark.parametrize("client", [Admin, Consumer, PipelinedClient, Producer, ResilientClient])
def test_unknown_client_argument_is_named_in_the_error(client):
    with pytest.raises(TypeError, match=r"'bootstrap_servers'.*'servers'"):
        client(bootstrap_servers="127.0.0.1:1")


@pytest.mark.parametrize("option", ["commit", "start"])
def test_unknown_value_for_a_client_option_is_refused(option):
    with pytest.raises(Refused, match=option):
        Consumer("t", servers="127.0.0.1:1", tls=False, **{option: "auto"})


def test_pipelined_client_needs_room_for_at_least_one_record():
    with pytest.raises(Refused, match="in_flight"):
        PipelinedClient(servers="127.0.0.1:1", tls=False, in_flight=0)


def test_sdk_uses_credentials_from_the_environment_even_when_servers_are_passed_in_code(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    env = {"XDG_CONFIG_HOME": str(tmp_path), "RIVVEN_USER": "ann", "RIVVEN_PASSWORD": "secret"}
    settings = profile_for({"servers": "127.0.0.1:1"}, env).settings
    assert (settings["security.protocol"], settings["sasl.username"]) == ("SASL_SSL", "ann")


def test_client_retry_gets_only_the_remaining_deadline():
    admin = ResilientAdmin(Resilience(5, 10), 10, servers="127.0.0.1:1", tls=False)
    timeouts = []

    def fails_once():
        timeouts.append(admin.connection.timeout_s)
        if len(timeouts) == 1:
            raise Unavailable("down")

    admin.read(fails_once)
    assert timeouts[1] < timeouts[0] <= admin.connection.timeout_s == 10


def test_record_class_has_an_inspectable_signature() -> None:
    assert "value" in inspect.signature(Record).parameters
