"""The container profile's variables, and the advice for those of Kafka's images."""

import re

import pytest

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.container import container_profile
from rivven.config.development import development_settings
from rivven.config.environment import apply_environment_overrides
from rivven.config.errors import ConfigError
from rivven.config.kafka_variables import kafka_variable_warnings
from rivven.config.load import validate

HOST = {"RIVVEN_DEV_HOST": "rivven"}


@pytest.mark.parametrize("more", [{}, {"RIVVEN_DEV_PLAINTEXT": "false"}, {"RIVVEN_DEV_PLAINTEXT": ""}])
def test_container_profile_demands_tls_and_a_login_unless_plaintext_is_switched_on(more):
    config = container_profile(HOST | more).config
    assert not config.insecure
    assert {listener.protocol for listener in config.listeners} == {"sasl_ssl"}
    assert config.authorization.super_users == ["User:admin"]


def test_container_profile_serves_the_console_to_the_host_on_every_address():
    config = container_profile(HOST).config
    assert not config.admin.address.loopback and config.admin.serves_console
    assert config.admin_names >= {"localhost", "127.0.0.1", "rivven"}


def test_container_profile_numbers_nodes_by_their_place_and_joins_them_by_name():
    config = container_profile({"RIVVEN_DEV_HOST": "b", "RIVVEN_DEV_NODES": "a, b,c"}).config
    assert (config.node.id, config.data_dir.name) == (2, "node-2")
    assert config.cluster.join == ["a:9393", "b:9393", "c:9393"]
    assert config.cluster.listener.advertised == "b:9393"


@pytest.mark.parametrize(
    ("variables", "named"),
    [
        ({"RIVVEN_DEV_PLAINTEXT": "true"}, "RIVVEN_DEV_HOST"),
        ({"RIVVEN_DEV_HOST": "rivven:9092"}, "RIVVEN_DEV_HOST"),
        (HOST | {"RIVVEN_DEV_PLAINTEXT": "maybe"}, "RIVVEN_DEV_PLAINTEXT"),
        (HOST | {"RIVVEN_DEV_ADMIN_PORTS": "9094,9104"}, "RIVVEN_DEV_ADMIN_PORTS"),
        (HOST | {"RIVVEN_DEV_ADMIN_PORTS": "0"}, "RIVVEN_DEV_ADMIN_PORTS"),
        (HOST | {"RIVVEN_DEV_ADMIN_PORTS": "a"}, "RIVVEN_DEV_ADMIN_PORTS"),
        (HOST | {"RIVVEN_DEV_NODES": "a,b"}, "RIVVEN_DEV_NODES"),
        (HOST | {"RIVVEN_DEV_NODES": "rivven,rivven"}, "RIVVEN_DEV_NODES"),
        (HOST | {"RIVVEN_DEV_CLIENTS": "."}, "RIVVEN_DEV_CLIENTS"),
        (HOST | {"RIVVEN_DEV_CLIENTS": "data/dev"}, "RIVVEN_DEV_CLIENTS"),
    ],
)
def test_container_profile_refuses_a_wrong_variable_by_its_name(variables, named):
    with pytest.raises(ConfigError, match=named):
        container_profile(variables)


def test_dev_flag_admin_api_accepts_localhost_when_bound_to_every_address(tmp_path):
    settings = development_settings(tmp_path, ipv6=False) | {"admin": {"bind": "0.0.0.0:9094"}}
    assert "localhost" in validate(settings, "test", dev=True).admin_names


@pytest.mark.parametrize(
    ("variable", "advice"),
    [
        ("KAFKA_ADVERTISED_LISTENERS", "RIVVEN_LISTENERS__0__ADVERTISED"),
        ("KAFKA_CFG_NODE_ID", "RIVVEN_NODE__ID"),
        ("KAFKA_AUTO_CREATE_TOPICS_ENABLE", "RIVVEN_BROKER__AUTO_CREATE_TOPICS_ENABLE"),
        ("KAFKA_MAX_CONNECTIONS", "RIVVEN_LIMITS__MAX_CONNECTIONS"),
        ("KAFKA_PROCESS_ROLES", "leave it out"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "leave it out"),
        ("KAFKA_HEAP_OPTS", "no JVM"),
    ],
)
def test_kafka_variable_is_named_with_what_to_use_instead(variable, advice):
    [warning] = kafka_variable_warnings({variable: "1"})
    assert variable in warning and advice in warning


def test_variables_of_a_kubernetes_service_called_kafka_get_no_warning():
    variables = {"KAFKA_PORT": "tcp://10.0.0.1:9092", "KAFKA_SERVICE_HOST": "10.0.0.1"}
    assert kafka_variable_warnings(variables | {"KAFKA_PORT_9092_TCP_PORT": "9092"}) == []


def test_advice_for_each_broker_setting_names_a_variable_that_exists():
    variables = {f"KAFKA_{name.replace('.', '_').upper()}": "1" for name in BROKER_SETTINGS}
    warnings = kafka_variable_warnings(variables)
    assert len(warnings) == len(variables)
    advised = set(re.findall(r"RIVVEN_\w+__\w+", " ".join(warnings)))
    assert len(apply_environment_overrides(dict.fromkeys(advised, "1"), {})) == len(advised) > 50
