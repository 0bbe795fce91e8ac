"""RIVVEN_* variables: they override the file, and one that names no key is refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.config.environment import OVERRIDES_MAX
from rivven.config.load import ConfigError, load

FILE = """
listeners: [{name: main, bind: '127.0.0.1:9093', protocol: sasl_ssl}]
server: {tls: {cert_path: server.crt, key_path: server.key}}
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "rivven.yaml"
    path.write_text(FILE)
    return path


def test_every_kind_of_config_key_can_be_set_from_the_environment(file: Path) -> None:
    config = load(
        file,
        {
            "RIVVEN_LISTENERS__0__BIND": "127.0.0.1:1",
            "RIVVEN_LISTENERS__0__SASL": "scram-sha-512, scram-sha-256",
            "RIVVEN_LISTENERS__1__NAME": "second",
            "RIVVEN_LISTENERS__1__BIND": "127.0.0.1:2",
            "RIVVEN_LISTENERS__1__PROTOCOL": "sasl_plaintext",
            "RIVVEN_SERVER__TLS__MIN_VERSION": "1.3",
            "RIVVEN_BROKER__NUM_PARTITIONS": "7",
            "RIVVEN_BROKER__LOG_CLEANUP_POLICY": "compact,delete",
            "RIVVEN_METRICS__ENABLED": "FALSE",
            "RIVVEN_LIMITS__MAX_CONNECTIONS": "5",
            "RIVVEN_SHUTDOWN_TIMEOUT_SECS": "1.5",
            "RIVVEN_DATA_DIR": "/tmp/elsewhere",
            "RIVVEN_AUTHORIZATION__SUPER_USERS": "User:a,User:b",
            "RIVVEN_INSECURE": "true",
        },
    )
    assert [listener.bind for listener in config.listeners] == ["127.0.0.1:1", "127.0.0.1:2"]
    assert config.listeners[0].sasl == ["SCRAM-SHA-512", "SCRAM-SHA-256"]
    assert config.server.tls is not None
    assert config.server.tls.min_version == "1.3"
    assert config.broker["num.partitions"] == 7
    assert config.topic_defaults["cleanup.policy"] == "compact,delete"
    assert not config.metrics.enabled
    assert config.limits.max_connections == 5
    assert config.shutdown_timeout_secs == 1.5
    assert config.data_dir == Path("/tmp/elsewhere")
    assert config.authorization.super_users == ["User:a", "User:b"]
    assert config.insecure


def test_environment_alone_can_configure_the_broker() -> None:
    config = load(
        None,
        {
            "RIVVEN_LISTENERS__0__NAME": "a",
            "RIVVEN_LISTENERS__0__BIND": "127.0.0.1:0",
            "RIVVEN_LISTENERS__0__PROTOCOL": "sasl_plaintext",
        },
    )
    assert config.listeners[0].name == "a"


@pytest.mark.parametrize(
    ("variable", "reason"),
    [
        ("RIVVEN_LISTENER__0__BIND", "no such key: listener; did you mean LISTENERS"),
        ("RIVVEN_LISTENERS__0__BINDD", r"no such key: listeners\[0\]\.bindd; did you mean BIND"),
        ("RIVVEN_LISTENERS__9__BIND", "the configuration's list has no entry 9; the next one is 1"),
        (
            "RIVVEN_LISTENERS__A__BIND",
            "'a' in the environment variable's name is not the number of a list entry",
        ),
        ("RIVVEN_LISTENERS__0", "the environment variable names a whole entry"),
        (
            "RIVVEN_INSECURE__DEEPER",
            "'insecure' in the configuration is not a mapping|goes on below|no such key",
        ),
        ("RIVVEN_DEV__ON", "no such key: dev"),
    ],
)
def test_environment_variable_that_names_no_config_key_is_refused_by_name(
    file: Path, variable: str, reason: str
) -> None:
    with pytest.raises(ConfigError, match=f"environment variable {variable}: ({reason})"):
        load(file, {variable: "x"})


def test_bad_environment_value_is_reported_with_the_variable_and_the_key(file: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        load(file, {"RIVVEN_LIMITS__MAX_CONNECTIONS": "many", "RIVVEN_BROKER__NUM_PARTITIONS": "0"})
    message = str(caught.value)
    assert "environment variable RIVVEN_LIMITS__MAX_CONNECTIONS: limits.max_connections: " in message


def test_bad_kafka_setting_from_the_environment_names_the_variable(file: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"RIVVEN_BROKER__NUM_PARTITIONS: broker\.num\.partitions: 0 is less"
    ):
        load(file, {"RIVVEN_BROKER__NUM_PARTITIONS": "0"})


def test_number_of_configuration_environment_variables_is_limited(file: Path) -> None:
    settings = {f"RIVVEN_BROKER__SETTING_{item}": "x" for item in range(OVERRIDES_MAX)}
    with pytest.raises(ConfigError, match=f"more than {OVERRIDES_MAX} RIVVEN_ variables"):
        load(file, {**settings, "RIVVEN_DATA_DIR": "d"})


def test_kubernetes_service_variables_that_begin_with_rivven_are_not_read_as_config(file: Path) -> None:
    platform = {
        "RIVVEN_SERVICE_HOST": "10.0.0.1",
        "RIVVEN_PORT_9092_TCP": "tcp://10.0.0.1:9092",
        "RIVVEN_PORT": "x",
        "RIVVEN_BROKER": "localhost:9092",
    }
    assert load(file, platform) == load(file, {})
