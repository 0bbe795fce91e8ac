"""A restore is rehearsed beside its running cluster, from moto's S3 behind a proxy that refuses writes."""

import json
import shlex
import shutil
import socket
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen
from uuid import uuid4

import pytest
from confluent_kafka import KafkaError, KafkaException

from rivven_cli.exits import Exit
from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.conformance.fetch_promises import LATEST_TIERED
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.features.bridges import sites
from tests.features.data_rules.canary import masked_order
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    ORDERS,
    Site,
    backed_up,
    flipped,
    go_on,
    key_store,
    lose_disks,
    refused,
    restore,
    status,
    topic_id,
    transactional,
    wait_for_backup,
)
from tests.features.tiered_storage.rehearsals import ReadOnlyProxy, Rehearsal
from tests.features.tiered_storage.tiered import EARLIEST, QUICK, consume, delete_records, produce
from tests.interop.key_services import kms_section
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN
from tests.shipped.connection import Account
from tests.shipped.kms import ACCESS_KEY, REGION, MotoServer, ScriptedKms
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

PAGE = Path(__file__).parents[3] / "docs/operate/backup.md"
STORAGE_ERROR = KafkaError.KAFKA_STORAGE_ERROR

HASTY = """
import rivven.remote.manifest_writer, rivven.remote.store
rivven.remote.manifest_writer.DELETE_DELAY_SECONDS = 0
rivven.remote.store.Sizes.page_pieces = 2
"""
"""Production deletes what its manifests no longer list at once, and has pages after a few pieces."""

NO_ERASURE_BEGINS = """
import asyncio
from rivven.features.erasure.schedule import ErasureSchedule
assert ErasureSchedule.run
ErasureSchedule.run = lambda _: asyncio.Event().wait()
"""


@pytest.fixture(scope="module")
def moto(tmp_path_factory):
    with MotoServer(tmp_path_factory.mktemp("moto")) as server, closing(server.client("s3")) as server.s3:
        server.s3.create_bucket(Bucket="logs", CreateBucketConfiguration={"LocationConstraint": REGION})
        yield server


@pytest.fixture
def proxy(moto):
    with ReadOnlyProxy(moto.url) as running:
        yield running
    assert running.refused == [], "credentials that may write would have changed the bucket"


@pytest.fixture
def remote(moto, tmp_path):
    section = {"bucket": "logs", "prefix": f"{uuid4().hex}/", "region": REGION, "endpoint_url": moto.url}
    for name, text in zip(("access_key_id", "secret_access_key"), ACCESS_KEY, strict=True):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_text(text)
        section[name] = f"file:{tmp_path / name}"
    return section | {"backup": True, "backup_interval": 1}


def objects(moto, prefix):
    found = moto.s3.list_objects_v2(Bucket="logs", Prefix=prefix).get("Contents", ())
    return {each["Key"]: each["ETag"] for each in found}


def files_below(*folders):
    return {file: file.read_bytes() for folder in folders for file in folder.rglob("*") if file.is_file()}


def assert_refused_as_rehearsal(call, *arguments):
    with pytest.raises(ClientFailed, match="is a rehearsal") as failure:
        call(*arguments)
    assert failure.value.code == "POLICY_VIOLATION"


def make_as_in_the_manual(rehearsal):
    (_, text), *_ = blocks(PAGE, "Rehearse a restore")
    making, *_ = parse_steps(text)
    words = shlex.split(making.command)
    assert words[:4] == ["rivven", "cluster", "restore", "--rehearse"]
    assert words[4::2] == ["--config", "--data-dir"], "`offline` gives these"
    done = rehearsal.offline(*words[1:4])
    assert done.returncode == 0, done.stderr
    assert_shown(making.shown, done.stdout + done.stderr)


def assert_all_statuses_say_so(rehearsal):
    assert rehearsal.ready["rehearsal"] is True
    assert rehearsal.logs("is a rehearsal of a restore")
    with urlopen(f"http://{rehearsal.ready['metrics']}/healthz", timeout=60) as answer:
        assert json.load(answer)["rehearsal"] is True
    found = status(rehearsal)
    assert found["rehearsal"]["complete_ms"]
    assert (found["backup"], found["complete_ms"], found["faults"]) == (False, None, [])
    for words in (("remote", "status"), ("cluster", "status"), ("doctor",)):
        shown = rivven_as(rehearsal, None, *words)
        assert shown.returncode == 0, shown.stdout + shown.stderr
        assert "rehearsal" in shown.stdout, words


def assert_serves_the_site(rehearsal, site):
    assert consume(rehearsal.connection(), "orders") == {0: list(enumerate(ORDERS))}
    assert consume(rehearsal.connection(), "stock") == {0: [(0, b"3"), (1, b"5")]}
    assert go_on(rehearsal.connection(), "billing", "orders", 80) == list(range(120, 200))
    assert consume(rehearsal.connection(account=site.reader), "masked-orders") == {0: [(0, masked_order(1))]}
    assert consume(rehearsal.connection(account=site.tenant.account()), "orders") == {
        0: [(0, b"of the tenant")]
    }
    with Client(rehearsal.connection(account=Account("guest", "a password for the guest"))) as guest:
        assert guest.fetch("stock", 0).high_watermark == 2
        assert guest.fetch("orders", 0).error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED


def assert_refuses_outgoing_work(rehearsal):
    api = api_of(rehearsal)
    assert [each["name"] for each in api.get(path("bridges"))["items"]] == ["west"]
    assert_refused_as_rehearsal(api.get, path("bridges", "west"))
    assert_refused_as_rehearsal(api.post, path("bridges", "west", "resume"), {})
    assert_refused_as_rehearsal(api.post, path("keys", "rotate"), {})
    assert_refused_as_rehearsal(api.post, path("keys", "shred"), {"topic": "orders"})
    assert_refused_as_rehearsal(api.post, path("tenants", "acme", "erase"), {})
    with pytest.raises(KafkaException) as failure:
        transactional(rehearsal, "connect.shop")
    assert failure.value.args[0].code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    transactional(rehearsal, "shop").abort_transaction(60)


def test_rehearsal_with_productions_own_file_serves_its_records_and_leaves_it_alone(
    moto, proxy, remote, tmp_path
):
    keys, trail = tmp_path / "keys", tmp_path / "trail"
    syslog = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    syslog.bind(("127.0.0.1", 0))
    outputs = [{"type": "file"}, {"type": "syslog", "address": f"127.0.0.1:{syslog.getsockname()[1]}"}]
    extra = backed_up(remote) | {"audit": {"log_path": str(trail / "audit.log"), "output": outputs}}
    extra["storage"]["encryption"]["key_directory"] = str(keys)
    production = ShippedBroker(tmp_path / "production", settings=FEW_PARTITIONS, extra=extra)
    rehearsal = Rehearsal(production, tmp_path / "rehearsal", proxy.url)
    with syslog, production, ShippedBroker(tmp_path / "far", settings=FEW_PARTITIONS) as other:
        site, far, near = Site(production), sites.Site(other), sites.Site(production)
        far.create("far")
        assert not far.produce("far", "a")
        near.bridge("west", far, ["far"])
        assert near.read("far", 1) == [(0, "a")]
        wait_for_backup(production)
        keyring = (keys / "keyring").read_bytes()

        make_as_in_the_manual(rehearsal)
        produce(production.connection(), "orders", [b"later in production"])
        wait_for_backup(production)
        with rehearsal.unharmed():
            assert_all_statuses_say_so(rehearsal)
            assert_serves_the_site(rehearsal, site)
            assert_refuses_outgoing_work(rehearsal)
            assert not far.produce("far", "b")
            assert near.read("far", 2) == [(0, "a"), (1, "b")]
            produce(rehearsal.connection(), "orders", [b"later in the rehearsal"])
            assert consume(rehearsal.connection(), "far") == {0: [(0, b"a")]}
        assert consume(production.connection(), "orders")[0][200:] == [(200, b"later in production")]
        assert near.committed("billing") == {("orders", 0): 120}
        found = wait_for_backup(production)
        assert (found["generation"], found["faults"], found["rehearsal"]) == (0, [], None)
        assert (keys / "keyring").read_bytes() == keyring

        # Now that production is stopped, no lock and no port keeps the rehearsal from its things.
        assert production.stop() == 0
        before = objects(moto, remote["prefix"]), files_below(keys, trail, production.data)
        syslog.setblocking(False)
        assert datagrams_in(syslog), "production sends its audit events there"
        with rehearsal.unharmed():
            assert rehearsal.ready["rehearsal"] is True
            assert rehearsal.ready["listeners"] != production.ready["listeners"]
            assert consume(rehearsal.connection(), "orders")[0][199:] == [
                (199, ORDERS[-1]),
                (200, b"later in the rehearsal"),
            ]
            with Client(rehearsal.connection()) as client:
                assert delete_records(client, "orders", 50).low_watermark == 50
            with admin_of(rehearsal) as admin:
                admin.delete_topic("masked-orders")
        assert (objects(moto, remote["prefix"]), files_below(keys, trail, production.data)) == before
        assert not datagrams_in(syslog)
        assert "rehearsal" in refused(rehearsal.offline("cluster", "restore"), Exit.DATA_DIRECTORY)


def test_rehearsal_stays_one_if_it_fails_and_names_what_a_restore_would_lack(moto, proxy, remote, tmp_path):
    production = ShippedBroker(tmp_path / "production", settings=FEW_PARTITIONS, extra=backed_up(remote))
    rehearsal = Rehearsal(production, tmp_path / "rehearsal", proxy.url)
    with production.unharmed(), Client(production.connection()) as client:
        outdated = shutil.copy2(key_store(production) / "keyring", tmp_path / "outdated")
        acme = make_tenant(production, "acme")
        with acme.admin() as own:
            own.create_topic("orders", partitions=1)
        produce(acme.connection(), "orders", [b"of the tenant"])
        client.create_topic("root", cleanup_policy="compact")
        produce(production.connection(), "root", [b"of the root" * 20], key=b"key")
        folder = f"{remote['prefix']}{topic_id(production, 'root')}/0/"
        client.create_topic("local", remote_storage_enable="true", remote_log_copy_disable="true")
        root_kek, tenant_kek = wait_for_backup(production)["keks"]

    piece = {"Bucket": "logs", "Key": min(objects(moto, folder))}
    content = moto.s3.get_object(**piece)["Body"].read()
    moto.s3.put_object(**piece, Body=flipped(content, 100))  # Only the download meets this.
    refused(rehearsal.offline("cluster", "restore", "--rehearse"), Exit.STORAGE)
    moto.s3.put_object(**piece, Body=content)
    assert "holds a rehearsal" in refused(rehearsal.offline("cluster", "restore"), Exit.DATA_DIRECTORY)
    assert "restore --rehearse` again" in refused(rehearsal.offline("server"), Exit.DATA_DIRECTORY)

    done = rehearsal.offline("cluster", "restore", "--rehearse", "--keyring", outdated)
    assert done.returncode == 0, done.stderr
    [warning] = [line for line in done.stderr.splitlines() if "only this node's own keyring" in line]
    assert "/orders" in warning and "topic root" not in warning
    assert warning.endswith(f"save a copy of {key_store(production) / 'keyring'}")
    assert "remote.log.copy.disable: local" in done.stderr

    newest = lose_disks(production, tmp_path / "newest")
    said = refused(restore(production, "--keyring", outdated), Exit.KEYS)
    assert f"needs the KEK {tenant_kek} of node 1 ({outdated}: " in said
    assert root_kek not in said
    facts = restore(production, "--keyring", newest, "--dry-run").facts
    assert (facts["needs_own_keyring"], facts["excluded_topics"]) == ([], ["local"])


def datagrams_in(receiver):
    count = 0
    try:
        while receiver.recv(1 << 16):
            count += 1
    except BlockingIOError:
        pass
    return count


def test_rehearsal_follows_what_production_expires_and_names_what_else_is_gone(moto, proxy, remote, tmp_path):
    production = ShippedBroker(
        tmp_path / "production", settings=FEW_PARTITIONS | QUICK, extra=backed_up(remote)
    ).patch(HASTY)
    rehearsal = Rehearsal(production, tmp_path / "rehearsal", proxy.url)
    with production.unharmed(), Client(production.connection()) as client:
        names = "trimmed", "deleted", "rewritten", "damaged"
        folders = {
            name: f"{remote['prefix']}{topic_id(production, client.create_topic(name))}/0/" for name in names
        }
        for number in range(3):
            for name in names:
                client.produced(name, b"%d" % number)
            wait_for_backup(production)
        [page] = [key for key in objects(moto, folders["trimmed"]) if key.endswith(".page")]
        first = {
            name: min(key for key in objects(moto, folder) if not key.endswith(".page"))
            for name, folder in folders.items()
        }
        inside = Rehearsal(production, production.data / "inside", proxy.url)
        refused(inside.offline("cluster", "restore", "--rehearse"), Exit.DATA_DIRECTORY)
        assert rehearsal.make("--dry-run")["restored"] is False
        assert not rehearsal.data.exists()
        assert rehearsal.make()["rehearsal"] is True

        assert delete_records(client, "trimmed", 1).low_watermark == 1
        with admin_of(production) as admin:
            admin.delete_topic("deleted")
        api_of(production).post(path("keys", "reencrypt"), {"topic": "rewritten"})
        gone = {page, *(first[name] for name in names[:3]), folders["deleted"] + "head"}
        production.until(lambda: not gone & objects(moto, remote["prefix"]).keys(), 120)

    # Production is stopped, or it would upload the object again.
    moto.s3.delete_object(Bucket="logs", Key=first["damaged"])
    with rehearsal.unharmed(), Client(rehearsal.connection()) as reader:
        assert go_on(rehearsal.connection(), "late", "trimmed", 2) == [1, 2]
        assert reader.list_offset("trimmed", EARLIEST).offset == 1
        for name in names[1:]:
            # A fetch has the same error until the manifest is loaded.
            rehearsal.until(lambda name=name: reader.list_offset(name, LATEST_TIERED).offset == 2)
            rehearsal.until(lambda name=name: reader.fetch(name, 0).error_code == STORAGE_ERROR)
        found = status(rehearsal)
        assert {
            each["topic"]: (each["cause"], each["first_offset"]) for each in found["rehearsal"]["gone"]
        } == {
            "trimmed": ("expired", 0),
            "deleted": ("deleted", 0),
            "rewritten": ("rewritten", 0),
        }
        damage = [(each["reason"], remote["prefix"] + each["subject"]) for each in found["faults"]]
        assert damage == [("missing_object", first["damaged"])]
        verified = rivven_as(rehearsal, None, "remote", "verify", "--topic", "rewritten")
        assert (verified.returncode, "re-encryption" in verified.stdout) == (Exit.STORAGE, True)
    # Without its mark, as for a version that knows none, the directory does not start as the cluster.
    (rehearsal.data / "rehearsal.json").unlink()
    refused(rehearsal.offline("server"), Exit.KEYS)


@pytest.mark.cluster
def test_rehearsal_of_a_cluster_runs_alone_erases_nothing_and_changes_no_key_at_the_service(
    proxy, remote, tmp_path
):
    settings = FEW_PARTITIONS | {"erasure.wait.ms": 15_000}
    with ScriptedKms() as kms:
        storage = kms_section(kms.url, tmp_path) | {"remote": remote}
        cluster = ShippedCluster(tmp_path / "cluster", 1, settings=settings, extra={"storage": storage})
        cluster.patch(1, NO_ERASURE_BEGINS)  # The backup must have the order while it waits.
        with cluster:
            production, operator = cluster[1], sites.Site(cluster)
            # A compacted topic is downloaded, so production's erasure in the bucket does not reach it.
            operator.create("members", erasure_enable="true", cleanup_policy="compact")
            produce(production.connection(), "members", [b"tea"], key=b"ann")
            operator.rivven(
                "role", "create", "erasers", "--permission", "topic:members:erase", "--grant", "user:admin"
            )
            operator.rivven("erase", "members", "--key", "ann", "--yes")
            wait_for_backup(production)
            assert production.stop() == 0
            production.program = RIVVEN
            rehearsal = Rehearsal(production, tmp_path / "rehearsal", proxy.url)
            assert rehearsal.make()["other_nodes"] == []
            refused(rehearsal.offline("server", "--processes", "2"), Exit.CONFIG)
            with rehearsal.unharmed():
                assert "peers" not in rehearsal.ready
                assert_refused_as_rehearsal(api_of(rehearsal).post, path("keys", "rotate"), {})
                production.start()
                production.until(
                    lambda: set(states_of_erasures(production)).isdisjoint(("waiting", "held")), 120
                )
                assert states_of_erasures(rehearsal) == ["waiting"]
                assert consume(rehearsal.connection(), "members") == {0: [(0, b"tea")]}
        assert set(map(kms.operation, kms.requests)) <= {"Encrypt", "Decrypt", "DescribeKey", "ListAliases"}


def states_of_erasures(node):
    return [each["state"] for each in api_of(node).get(path("erasures"))["items"]]
