"""The configuration that each process of a machine gets."""

import json

import pytest

from rivven.app.processes.per_process_config import archive_directories, config_as_plain_data, wanted_configs
from rivven.app.start_check import start_problems
from rivven.config.load import load, validate
from tests.architecture.source import ROOT

LISTENER = {"name": "a", "protocol": "plaintext", "bind": "127.0.0.1:9093", "advertised": "[::1]:19093"}
KMS = {"encryption": {"key_source": "kms", "kms": {"key_id": "alias/one"}}}


def machine(processes=(), **more):
    section = {"count": 3, "port_step": 10, **dict(processes)}
    return validate({"insecure": True, "listeners": [LISTENER], "processes": section, **more}, "test")


@pytest.mark.parametrize("name", ["development", "production", "rivven"])
def test_configuration_is_passed_to_a_broker_process_unchanged(name):
    config = load(ROOT / "config" / f"{name}.yaml", {})
    passed = validate(json.loads(json.dumps(config_as_plain_data(config))), "test")
    assert (passed, passed.broker_explicit) == (config, config.broker_explicit)


def test_each_process_has_its_own_port_for_the_registry():
    configs = wanted_configs(machine(schema_registry={"bind": "127.0.0.1:8081"}))
    assert [own.schema_registry.bind for own in configs] == [f"127.0.0.1:{n}" for n in (8081, 8091, 8101)]


def test_additional_broker_process_has_its_own_key_in_the_same_hsm_token():
    token = {"module": "/lib/module.so", "token": "t", "pin": "env:PIN"}
    config = machine(
        {"keys": ["two", "three"]}, storage={"encryption": {"key_source": "pkcs11", "pkcs11": token}}
    )
    assert [own.storage.encryption.pkcs11.key for own in wanted_configs(config)] == ["rivven", "two", "three"]


def test_additional_broker_process_has_its_own_ports_files_and_key():
    audit = {"output": [{"type": "file", "path": "trail/a.log"}]}
    config = machine(
        {"keys": ["two", "three"]}, admin={}, node={"id": 7, "rack": "r"}, storage=KMS, audit=audit
    )
    own = wanted_configs(config)[2]
    assert (own.node.id, own.node.rack, own.storage.encryption.kms.key_id) == (2007, "r", "three")
    assert (own.listeners[0].advertised, own.admin.bind) == ("[::1]:19113", "127.0.0.1:9114")
    assert (own.cluster.listener.bind, own.cluster.join) == ("127.0.0.1:9413", ["127.0.0.1:9393"])
    assert str(own.audit.file_path(own.data_dir)) == "trail/processes/2007/a.log"
    assert str(own.storage.encryption.key_directory) == "data-keys/processes/2007"


@pytest.mark.parametrize(
    ("processes", "more", "words"),
    [
        ({"port_step": 1}, {"admin": {}}, "admin of node 1 and a of node 1001 would share"),
        ({"port_step": 60_000}, {}, "is not a port"),
        ({"keys": ["two"]}, {"storage": KMS}, "node 2001 needs a key"),
        ({"keys": ["alias/one", "b"]}, {"storage": KMS}, "node 1001 needs a key"),
        ({"keys": ["two"]}, {}, "does not apply"),
        ({}, {"storage": {"encryption": {"key_source": "other"}}}, "cannot share"),
        ({}, {"cluster": {"listener": {"bind": "127.0.0.1:0"}}}, "port 0"),
        ({"peer_port": 1}, {"cluster": {"listener": {"bind": "127.0.0.1:2"}}}, "has no effect"),
    ],
)
def test_config_check_finds_process_layout_errors_that_a_start_would_refuse(processes, more, words):
    assert any(words in problem.reason for problem in start_problems(machine(processes, **more)))


def test_directory_of_a_surplus_broker_process_is_not_moved_away_while_it_has_partitions(tmp_path):
    (partition := tmp_path / "processes/1001/partitions/some-0").mkdir(parents=True)
    with pytest.raises(OSError, match="has partitions"):
        archive_directories(machine(data_dir=str(tmp_path)), 1001, 5)
    assert partition.exists()


def test_directory_of_a_surplus_broker_process_is_not_moved_away_if_its_partitions_are_unreadable(tmp_path):
    config = machine({}).model_copy(update={"data_dir": tmp_path})
    (folder := tmp_path / "processes/1001").mkdir(parents=True)
    (folder / "partitions").symlink_to(tmp_path / "volume/partitions")
    with pytest.raises(OSError, match="partitions"):
        archive_directories(config, 1001, now_ms=1)
    assert folder.exists()
