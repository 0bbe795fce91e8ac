"""A restore has what the backup vouched for: after a stop, after tiering was turned off, and for groups."""

import http.client
import signal
import threading
import time
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    backed_up,
    commit,
    go_on,
    lose_disks,
    pieces,
    restore,
    status,
    topic_id,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import QUICK, consume, produce, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

ROWS = list(enumerate(ORDERS))
TIERED = {"remote.storage.enable": "true", "segment.bytes": "10000"}
LEFT = "the backup may lack"

LOSE_LAST_RACE = """
from rivven.features.tiered_storage.backup.object_format import snapshot_key
from rivven.features.tiered_storage.backup.writer import BackupWriter
from rivven.remote.bucket import Conflict

stop = BackupWriter.stop

async def stop_with_a_conflict(writer, *arguments):
    put_if = writer._store.put_if

    async def conflict(key, content, etag):
        if key != snapshot_key(0):
            return await put_if(key, content, etag)
        if {once}:
            writer._store.put_if = put_if
        print("the race is lost", flush=True)
        if {is_current}:
            await put_if(key, content, etag)
        raise Conflict(key)

    writer._store.put_if = conflict
    writer.upload_all_again()
    await stop(writer, *arguments)

BackupWriter.stop = stop_with_a_conflict
"""
"""The last upload of the metadata meets a snapshot that is current or older, as when nodes stop together."""

STOP_AFTER_THE_LEADER = """
import asyncio
from rivven.cluster.membership.service import NodeMembership
from rivven.cluster.replication import follower_state
from rivven.cluster.tiering.remote_log_view import RemotePart

leave = NodeMembership.leave

async def leave_and_outlast_node_2(membership):
    await leave(membership)
    while 2 in membership._log.committed.image.nodes.alive:
        await asyncio.sleep(0.01)

NodeMembership.leave = leave_and_outlast_node_2
RemotePart.learn_end = lambda part, end: None
follower_state.learnt_high_watermark = lambda log, told: 0
"""
"""A follower stops before it hears of the last commits and uploads, and then sees its leader stop too."""

UPLOAD_NOTHING = """
import asyncio
from rivven.features.tiered_storage.service import Tiering

Tiering._is_flush_due = lambda tiering, led: False
Tiering.flush_for_stop = lambda tiering: asyncio.sleep(0)
"""


@contextmanager
def throttling_proxy(seaweed, refused):
    """It refuses the upload of pieces to the folders for which `refused` is true."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.command == "PUT" and "/0/0" in self.path and refused(self.path):
                code, headers, body = 503, [], b"<Error><Code>SlowDown</Code></Error>"
            else:
                with closing(http.client.HTTPConnection("127.0.0.1", seaweed.port)) as link:
                    link.request(self.command, self.path, body, dict(self.headers))
                    answer = link.getresponse()
                    code, headers, body = answer.status, answer.getheaders(), answer.read()
            self.send_response_only(code)
            for name, value in headers:
                if name.lower() in ("etag", "content-range"):
                    self.send_header(name, value)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_POST = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def come_back(node, tmp_path):
    done = restore(node, "--force", "--keyring", lose_disks(node, tmp_path / "kept"))
    assert done.returncode == 0, done.stderr
    node.start()


def test_clean_shutdown_uploads_the_records_missing_from_the_bucket_backup(seaweed, tmp_path):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS, extra=extra) as node:
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=1)
        node.until(lambda: seaweed.keys(f"{extra['storage']['remote']['prefix']}{topic_id(node, 'orders')}/"))
        produce(node.connection(), "orders", ORDERS)
        commit(node.connection(), "billing", "orders", 40)
        assert node.stop() == 0 and LEFT not in node.logged()
        come_back(node, tmp_path)
        assert go_on(node.connection(), "billing", "orders", 160) == list(range(40, 200))


@pytest.mark.nightly
def test_restore_from_backup_gives_a_recreated_topic_no_group_offset_of_the_deleted_one(seaweed, tmp_path):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    with ShippedBroker(tmp_path, settings=FEW_PARTITIONS, extra=extra) as node:
        with admin_of(node) as admin:
            admin.create_topic("orders", partitions=1)
            admin.create_topic("renewed", partitions=1)
        for topic in ("orders", "renewed"):
            produce(node.connection(), topic, ORDERS)
        commit(node.connection(), "billing", "orders", 40)
        commit(node.connection(), "shipping", "renewed", 100)
        node.restart()
        wait_for_backup(node)

        # Closed segments of the new topic are uploaded at once, and the end of the old offset is not.
        with admin_of(node) as admin:
            admin.delete_topic("renewed")
            admin.create_topic("renewed", partitions=1, settings=TIERED)
        produce(node.connection(), "renewed", ORDERS)
        node.until(lambda: len(pieces(seaweed, extra["storage"]["remote"], topic_id(node, "renewed"))) > 2)
        now_ms = time.time() * 1000
        with admin_of(node) as admin:
            admin.create_topic("last", partitions=1)
        node.until(lambda: status(node)["metadata_ms"] > now_ms)
        node.kill()
        come_back(node, tmp_path)
        assert go_on(node.connection(), "shipping", "renewed", 1) == [0]
        assert go_on(node.connection(), "billing", "orders", 1) == [40]


@pytest.mark.nightly
def test_disabling_tiering_keeps_the_old_backup_objects_and_shutdown_logs_what_was_not_uploaded(
    seaweed, tmp_path
):
    refusing = threading.Event()
    with throttling_proxy(seaweed, lambda path: refusing.is_set() and f"{folder}." in path) as url:
        remote = seaweed.settings(backup=True, backup_interval=0.5, endpoint_url=url)
        extra = backed_up(remote) | {"shutdown_timeout_secs": 12}
        with ShippedBroker(tmp_path, settings=FEW_PARTITIONS | QUICK, extra=extra) as node:
            with admin_of(node) as admin:
                admin.create_topic(
                    "orders", partitions=1, settings=TIERED | {"local.retention.bytes": "15000"}
                )
            produce(node.connection(), "orders", ORDERS)
            folder = topic_id(node, "orders")
            node.until(lambda: sum(map(len, ORDERS[segments(node, folder)[0] :])) < 25_000)
            with admin_of(node) as admin:
                admin.alter_topic("orders", {"local.retention.bytes": "-2"})
                wait_for_backup(node)
                start = segments(node, folder)[0]
                refusing.set()
                admin.alter_topic(
                    "orders", {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
                )
                admin.create_topic("swept", partitions=1)
                produce(node.connection(), "swept", [b"gone"])
                swept = topic_id(node, "swept")
                node.until(lambda: pieces(seaweed, remote, swept))
                admin.delete_topic("swept")
            node.until(lambda: not pieces(seaweed, remote, swept))  # The sweeper has seen both folders.
            assert pieces(seaweed, remote, folder)
            assert node.stop() == 0 and f"{LEFT} offsets {start} to 199 of orders-0;" in node.logged()

            come_back(node, tmp_path)
            assert segments(node, folder)[0] == start > 0
            assert go_on(node.connection(), "all", "orders", 200 - start) == list(range(start, 200))
            refusing.clear()
            node.until(lambda: not pieces(seaweed, remote, folder))
            assert not wait_for_backup(node)["faults"]
            node.stop()
            come_back(node, tmp_path)
            assert go_on(node.connection(), "again", "orders", 200 - start) == list(range(start, 200))


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.parametrize("at_once", [True, False])
def test_restore_after_a_clean_cluster_stop_loses_no_records(seaweed, tmp_path, at_once):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    with ShippedCluster(tmp_path, settings=FEW_PARTITIONS, extra=extra) as cluster:
        cluster.create_topic(name="orders", replicas=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        cluster.create_topic(name="single", replicas=[[1], [2], [3]])
        wait_for_backup(cluster[1])
        for topic in ("orders", "single"):
            for index in range(3):
                produce(cluster.connection(), topic, ORDERS, index)
        commit(cluster.connection(), "billing", "orders", 40)
        cluster.create_topic(name="last")
        nodes = [cluster[node_id] for node_id in (1, 2, 3)]
        for node in nodes if at_once else ():
            node.signal(signal.SIGTERM)
        assert [node.stop() for node in nodes] == [0, 0, 0]
        assert not any(LEFT in node.logged() for node in nodes)
        keyrings = [lose_disks(node, tmp_path / f"keyring-{number}") for number, node in enumerate(nodes)]
        done = restore(cluster[1], *(word for each in keyrings for word in ("--keyring", each)))
        assert done.returncode == 0, done.stderr
        cluster.start(1)
        for topic in ("orders", "single"):
            assert consume(cluster.connection(), topic, range(3)) == dict.fromkeys(range(3), ROWS)
        with admin_of(cluster[1]) as admin:
            assert "last" in [topic.name for topic in admin.topics()]
            assert [each.committed for each in admin.group("billing").offsets] == [40]


@pytest.mark.cluster
@pytest.mark.parametrize("is_uploaded", [True, False])
def test_stopping_follower_warns_only_of_records_that_its_leader_has_not_uploaded(
    seaweed, tmp_path, is_uploaded
):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    cluster = ShippedCluster(tmp_path, settings=FEW_PARTITIONS, extra=extra)
    cluster.patch(3, STOP_AFTER_THE_LEADER)
    if not is_uploaded:
        cluster.patch(2, UPLOAD_NOTHING)
    with cluster:
        cluster.create_topic(name="orders", replicas=[[2, 3]], min_insync_replicas=2)
        wait_for_backup(cluster[3])  # A node that has just started may not use the bucket yet.
        produce(cluster.connection(), "orders", ORDERS, 0)
        cluster[3].signal(signal.SIGTERM)
        cluster.until(lambda: "node 3 is down" in cluster[2].logged())
        assert [cluster[2].stop(), cluster[3].stop()] == [0, 0]
        assert ("offsets 0 to 199 of orders-0" in cluster[3].logged()) is not is_uploaded


@pytest.mark.parametrize("is_current", [True, False])
def test_stopping_node_repeats_an_upload_of_the_metadata_after_a_conflict(seaweed, tmp_path, is_current):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    node = ShippedBroker(tmp_path / "node", settings=FEW_PARTITIONS, extra=extra)
    with node.patch(LOSE_LAST_RACE.format(is_current=is_current, once=True)):
        wait_for_backup(node)
        with admin_of(node) as admin:
            admin.create_topic("last", partitions=1)
        assert node.stop() == 0
        assert "the race is lost" in node.logged() and LEFT not in node.logged()
        come_back(node, tmp_path)
        with admin_of(node) as admin:
            assert "last" in [topic.name for topic in admin.topics()]


def test_stopping_node_warns_if_every_upload_of_the_metadata_conflicts(seaweed, tmp_path):
    extra = backed_up(seaweed.settings(backup=True, backup_interval=600))
    node = ShippedBroker(tmp_path, settings=FEW_PARTITIONS, extra=extra)
    with node.patch(LOSE_LAST_RACE.format(is_current=False, once=False)):
        wait_for_backup(node)
        assert node.stop() == 0
        assert f"{LEFT} the last changes of the metadata" in node.logged()
