"""`rivven config check` and the settings that people bring from Kafka's server.properties."""

from __future__ import annotations

import re

import pytest

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.documentation import default_file
from rivven.config.server_properties import _INSTEAD, unknown_setting_advice
from rivven_cli.main import run

ADVICE = {
    "data_dir": "log.dirs log.dir metadata.log.dir",
    "node: {id": "broker.id node.id broker.id.generation.enable reserved.broker.max.id",
    "bind, advertised": "listeners advertised.listeners advertised.host.name advertised.port",
    "its own protocol": "listener.security.protocol.map",
    "no ZooKeeper": """process.roles controller.quorum.voters controller.quorum.bootstrap.servers
        controller.listener.names zookeeper.connect zookeeper.connection.timeout.ms zookeeper.set.acl""",
    "cluster: {listener": """inter.broker.listener.name security.inter.broker.protocol
        sasl.mechanism.inter.broker.protocol sasl.mechanism.controller.protocol""",
    "rivven cluster upgrade": "inter.broker.protocol.version",
    "shutdown_timeout_secs": "controlled.shutdown.enable",
    "sizes this automatically": """num.network.threads num.io.threads num.recovery.threads.per.data.dir
        log.cleaner.threads log.cleaner.io.max.bytes.per.second fetch.purgatory.purge.interval.requests
        max.incremental.fetch.session.cache.slots""",
    "operating system": "socket.send.buffer.bytes socket.receive.buffer.bytes socket.listen.backlog.size",
    "replicas and leaders": """offsets.topic.replication.factor transaction.state.log.replication.factor
        transaction.state.log.min.isr num.replica.fetchers replica.fetch.max.bytes
        auto.leader.rebalance.enable
        replica.socket.receive.buffer.bytes leader.imbalance.check.interval.seconds""",
    "share groups are kept": """share.coordinator.state.topic.replication.factor
        share.coordinator.state.topic.min.isr""",
    "groups are always on": "group.coordinator.rebalance.protocols group.share.enable",
    "their own topics": "offsets.topic.segment.bytes offsets.commit.timeout.ms group.coordinator.threads",
    "compaction is always on": "log.cleaner.enable",
    "format 2": "log.message.format.version log.message.downconversion.enable",
    "timestamp.before.max.ms": "log.message.timestamp.difference.max.ms",
    "rolls its files": "log.index.size.max.bytes log.roll.jitter.ms",
    "storage.remote": "remote.log.manager.task.interval.ms log.local.retention.ms",
    "request_memory_bytes": "queued.max.requests",
    "cert_path": "ssl.keystore.location ssl.keystore.password ssl.key.password",
    "client_auth": "ssl.client.auth",
    "tls: of that entry": "listener.name.external.ssl.keystore.location",
    "sasl: [...] of that entry": "listener.name.external.sasl.enabled.mechanisms",
    "rivven user create": "sasl.jaas.config listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config",
    "oidc: {issuers": """sasl.oauthbearer.jwks.endpoint.url
        listener.name.client.oauthbearer.sasl.server.callback.handler.class""",
    "no Kerberos": "sasl.kerberos.service.name",
    "tokens are always on": "delegation.token.secret.key",
    "use max.connections,": "listener.name.external.max.connections",
    "use log.retention.ms": "retention.ms",
    "metrics: {bind": "metric.reporters kafka.metrics.reporters",
    "Confluent": "confluent.support.metrics.enable",
}


def test_config_check_has_fitting_advice_for_each_kafka_setting(tmp_path, capsys):
    wanted = {name: advice for advice, names in ADVICE.items() for name in names.split()}
    file = tmp_path / "rivven.yaml"
    file.write_text("broker:\n" + "".join(f"  {name}: 1\n" for name in wanted))
    assert run(["config", "check", str(file)]) == 3
    said = dict(re.findall(r": broker\.(\S+): (.*)", capsys.readouterr().err))
    assert {name: said.get(name) for name, advice in wanted.items() if advice not in said.get(name, "")} == {}


def test_config_check_reads_a_kafka_server_properties_file(tmp_path, capsys):
    file = tmp_path / "server.properties"
    file.write_text("# Server basics\nlog.dirs=/var/kafka\nnum.partitions=3\nssl.key.password=canary\n")
    assert run(["config", "check", str(file)]) == 3
    said = capsys.readouterr().err
    assert ":2: log.dirs: is a Kafka setting: use data_dir" in said
    assert ":3: num.partitions: put it under broker:" in said
    assert "canary" not in said


def test_advice_for_kafka_settings_names_only_keys_that_exist():
    keys = set(re.findall(r"(\w+):", default_file()))
    named = {key for advice in _INSTEAD for key in re.findall(r"(\w+):(?: |$)", advice)}
    assert named - keys == set()


@pytest.mark.parametrize("name", ["log.cleaner.backoff.ms", "replica.lag.time.max.ms", "max.connections"])
def test_typo_in_a_supported_kafka_setting_gets_a_suggestion(name):
    assert name in BROKER_SETTINGS
    assert f"did you mean {name}?" in unknown_setting_advice(name[:-1])
