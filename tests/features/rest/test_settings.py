"""The section `rest`, and what other parts of the configuration make of it."""

import socket

import pytest

from rivven.app.processes.per_process_config import wanted_configs
from rivven.app.restart.bind_check import require_free_addresses
from rivven.config.errors import ConfigError
from rivven.config.load import validate
from rivven.config.rehearsal import isolate
from rivven.core.start_failures import StartFailed

TLS = {"tls": {"cert_path": "/tls.crt", "key_path": "/tls.key"}}
LISTENER = {"name": "a", "protocol": "sasl_plaintext", "bind": "127.0.0.1:0"}
LOCAL, EVERYWHERE = {"bind": "127.0.0.1:8082"}, {"bind": "0.0.0.0:8083"}


def config(**keys):
    return validate({"listeners": [LISTENER], "server": TLS, **keys}, "test")


@pytest.mark.parametrize(
    ("admin", "rest", "served"),
    [
        ({}, {}, True),
        (EVERYWHERE, {}, False),
        (EVERYWHERE, LOCAL, False),
        (EVERYWHERE, {"enabled": True}, True),
        ({}, {"enabled": False}, False),
        ({"enabled": False}, LOCAL, False),
    ],
)
def test_admin_port_serves_records_by_default_only_on_loopback(admin, rest, served):
    assert config(admin=admin, rest=rest).serves_rest_with_admin is served


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"rest": EVERYWHERE}, "needs `enabled: true`"),
        ({"rest": {"enabled": True}}, "no effect without the Admin API"),
        ({"rest": {"allowed_origins": ["https://a.example"]}}, "no effect without bind"),
        ({"rest": LOCAL, "server": {}}, "rest.bind: needs server.tls"),
        ({"rest": LOCAL | {"allowed_origins": ["http://a"]}, "server": {}, "insecure": True}, "send tokens"),
        ({"rest": LOCAL, "listeners": [LISTENER | {"name": "rest"}]}, "rename the listener"),
        *(
            ({"rest": LOCAL | {"allowed_origins": [origin]}}, "an origin must have the form")
            for origin in ("*", "null", "https://*.example", "https://a.example/", "a.example")
        ),
    ],
)
def test_setting_that_is_unsafe_or_without_effect_is_refused(keys, text):
    with pytest.raises(ConfigError, match=text):
        config(**keys)


def test_origins_are_spelled_as_browsers_send_them():
    given = ["https://Shop.Example:443", "http://localhost:8080", "http://[::1]:80"]
    found = config(rest=LOCAL | {"allowed_origins": given}).rest.allowed_origins
    assert found == ["https://shop.example", "http://localhost:8080", "http://[::1]"]


def test_each_process_has_its_own_port():
    machine = config(rest=LOCAL, processes={"count": 2, "port_step": 10})
    assert [own.rest.bind for own in wanted_configs(machine)] == ["127.0.0.1:8082", "127.0.0.1:8092"]


def test_rehearsal_moves_the_port_to_loopback_and_turns_nothing_on():
    assert not isolate(config(admin=EVERYWHERE), keeps_ports=False).serves_rest
    moved = isolate(config(rest=EVERYWHERE | {"enabled": True}), keeps_ports=False)
    assert moved.rest.served_bind == "127.0.0.1:0"


def test_restart_check_finds_the_port_taken():
    with socket.create_server(("127.0.0.1", 0)) as other:
        bind = f"127.0.0.1:{other.getsockname()[1]}"
        machine = config(rest={"bind": bind}, metrics={"enabled": False})
        require_free_addresses(machine, [bind])
        with pytest.raises(StartFailed, match="rest"):
            require_free_addresses(machine, [])
