"""The backup, in a real S3 server."""

import pytest

from rivven_cli.exits import Exit
from rivven_client.admin import rest
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import FEW_PARTITIONS, ORDERS, backed_up, pieces, wait_for_backup
from tests.features.tiered_storage.seaweed import Seaweed
from tests.features.tiered_storage.tiered import QUICK, TIERED, alter, produce, segments
from tests.health.stage import findings_of, proves
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of

BACKUP = {"backup": True, "backup_interval": 0.5}

SLOW_READINGS = """
import asyncio, os
from rivven.features.tiered_storage.backup import status_and_verify
read = status_and_verify.read_backup_status
async def read_slowly(*given):
    while os.path.exists("slow"):
        await asyncio.sleep(0.05)
    return await read(*given)
status_and_verify.read_backup_status = read_slowly
"""
"""The bucket gives no status while the broker's directory has the file `slow`."""


def s3_server(directory):
    pytest.importorskip("boto3", reason="boto3 is not installed")
    return Seaweed(directory)


def broker_with(stage, remote):
    extra = QUICK_LOGINS | backed_up(remote)
    return PlainLoginBroker(stage.directory, settings=FEW_PARTITIONS | QUICK, extra=extra)


@proves("BACKUP_DAMAGED", "BACKUP_OMITS_TOPICS", "BACKUP_CURRENT")
def backup_that_lacks_records(stage):
    seaweed = stage.shared(s3_server)
    remote = seaweed.settings(**BACKUP)
    with broker_with(stage, remote).patch(SLOW_READINGS) as node, Client(node.connection()) as client:
        folder = str(client.topic_id(client.create_topic("orders", **TIERED)))
        client.create_topic("local", remote_storage_enable="true", remote_log_copy_disable="true")
        produce(node.connection(), "orders", ORDERS)
        node.until(lambda: segments(node, folder)[0] > 0)
        wait_for_backup(node)
        lost = pieces(seaweed, remote, folder)[0]
        content = seaweed.read(lost)
        seaweed.delete(lost)

        damaged, omitted = stage.see(node, "BACKUP_DAMAGED", "BACKUP_OMITS_TOPICS")
        assert "topic orders" in damaged.text and damaged.unhealthy
        assert "local" in omitted.text and not omitted.unhealthy
        assert "the cluster: not healthy" in Terminal(node)("doctor", Exit.STORAGE).out

        reader = user_with(node, {"cluster": ["describe"], "topic:local": ["describe"]})
        texts = {each.code: each.text for each in findings_of(node, reader)}
        assert "orders" not in texts["BACKUP_DAMAGED"] and folder not in texts["BACKUP_DAMAGED"]
        assert texts["BACKUP_OMITS_TOPICS"] == omitted.text
        released = rest.remote_status(api_of(node, reader))
        assert {each["topic"] for each in released["damage"]} == {""}
        assert released["excluded_topics"] == ["local"]
        stranger = user_with(node, {"cluster": ["describe"]})
        assert rest.remote_status(api_of(node, stranger))["excluded_topics"] == []

        (slow := node.directory / "slow").touch()

        def is_damaged_and_silent():
            answer = rest.findings(api_of(node), query={"wait_secs": "1"})
            codes = {each["code"] for each in answer["findings"]}
            return {"BACKUP_DAMAGED", "BACKUP_NOT_CURRENT"} <= codes and not answer["healthy"]

        node.until(is_damaged_and_silent)
        slow.unlink()

        seaweed.write(lost, content)
        alter(client, "local", remote_log_copy_disable="false")
        stage.see_gone(node, "BACKUP_DAMAGED", "BACKUP_OMITS_TOPICS")
        stage.see(node, "BACKUP_CURRENT")


@proves("BACKUP_OFF", "BACKUP_NOT_CURRENT")
def backup_that_is_not_written(stage):
    seaweed = stage.shared(s3_server)
    remote = seaweed.settings(**BACKUP)

    def restart_with(**keys):
        node.change(**backed_up(remote | keys))
        node.restart()

    with broker_with(stage, remote) as node:
        wait_for_backup(node)
        restart_with(backup=False)
        stage.see(node, "BACKUP_OFF")
        assert "backup:         off" in Terminal(node)("remote status").out, "although the bucket has one"

        restart_with(access_key_id=seaweed.settings("reader")["access_key_id"], prefix="never-written/")
        stage.see_gone(node, "BACKUP_OFF")
        [finding] = stage.see(node, "BACKUP_NOT_CURRENT")
        assert not finding.unhealthy
        restart_with()
        stage.see_gone(node, "BACKUP_NOT_CURRENT")
