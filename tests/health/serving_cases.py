"""Nodes that lack what they need to serve: disk space, worker processes, an audit output, keys or a log."""

import socket
import time

import pytest

from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client
from tests.health.stage import findings_of, proves
from tests.shipped.authority import DAY_S
from tests.shipped.cluster import ShippedCluster
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import make_tenant

SCARCE_AT_WILL = """
import errno, os
from rivven.log.files import OsFiles
from rivven.workers.pool import _Process
OsFiles.free_bytes = lambda files, path: 500 << 20 if os.path.exists("scarce") else 1 << 40
spawn = _Process._spawn
async def spawn_unless_scarce(niceness):
    if os.path.exists("scarce"):
        raise OSError(errno.EAGAIN, "too many processes")
    return await spawn(niceness)
_Process._spawn = spawn_unless_scarce
"""
"""The machine is short of disk space and processes while the broker's directory has the file `scarce`."""


@proves("DISK_NEARLY_FULL", "WORKER_CANNOT_START")
def exhausted_machine(stage):
    broker = PlainLoginBroker(stage.directory, extra=QUICK_LOGINS).patch(SCARCE_AT_WILL, after_imports=True)
    (scarce := broker.directory / "scarce").touch()
    with broker:
        findings_of(broker, thorough=True)  # The search of the audit trail needs a worker.
        stage.see(broker)
        assert not Terminal(broker).json("cluster status --wait")["healthy"]
        scarce.unlink()
        stage.see_gone(broker)


@proves("AUDIT_OUTPUT_FAILING")
def syslog_server_that_is_down(stage):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        syslog = {"type": "syslog", "transport": "tcp", "address": f"127.0.0.1:{server.getsockname()[1]}"}
        audit = {"output": [{"type": "file"}, syslog]}
        with PlainLoginBroker(stage.directory, extra=QUICK_LOGINS | {"audit": audit}) as broker:
            [finding] = stage.see(broker)
            assert finding.subject == "audit output syslog"
            server.listen()
            stage.see_gone(broker)


@proves("KEY_AWAITS_DELETION", "KEYS_UNAVAILABLE")
def key_that_is_scheduled_for_deletion(stage):
    pytest.importorskip("boto3", reason="boto3 is not installed")
    from tests.interop.key_services import kms_section
    from tests.shipped.kms import ScriptedKms

    with ScriptedKms() as kms:
        extra = QUICK_LOGINS | {"storage": kms_section(kms.url, stage.directory)}
        with PlainLoginBroker(stage.directory / "node", extra=extra) as broker:
            key = kms.make()  # Without its own key, the node would not start at all.
            with Client(make_tenant(broker, "acme", key=key.arn).connection()) as client:
                client.produced(client.create_topic(), b"tea")
            key.state, key.deletion = "PendingDeletion", time.time() + 20 * DAY_S
            broker.restart()

            def asks_provider_and_finds_deletion():
                return any(each.code == "KEY_AWAITS_DELETION" for each in findings_of(broker, thorough=True))

            broker.until(asks_provider_and_finds_deletion)
            stage.see(broker)
            key.state, key.deletion = "Enabled", None
            broker.until(lambda: not asks_provider_and_finds_deletion())
            stage.see_gone(broker)


@proves("REPLICAS_OFFLINE", cluster=True)
def damaged_log_without_another_replica(stage):
    with ShippedCluster(stage.directory, 1, extra=QUICK_LOGINS) as cluster:
        node, topic = cluster[1], cluster.create_topic(replicas=[[1]])
        with cluster.client() as client:
            cluster.until(lambda: client.list_offset(topic, -1).error_code == 0, "a leader that serves")
            client.produced(topic, b"first")
            [segment] = node.directory.rglob(f"{client.topic_id(topic)}-0/*.log")
        assert node.stop() == 0
        saved = segment.rename(stage.directory / "saved-segment")
        node.start()
        with cluster.client() as client:

            def fetches_and_finds_damage():
                client.fetch(topic, 0)  # A log is opened at its first use, once the node leads it again.
                return node.metric("rivven_partitions_offline")

            node.until(fetches_and_finds_damage)
        [finding] = stage.see(node)
        assert finding.nodes == (1,)
        assert node.stop() == 0
        saved.rename(segment)
        node.start()
        stage.see_gone(node)
