"""kill -9 at each step of a deletion, a restore and a purge; a filling disk; and the loss of all disks."""

import os
import sys
from contextlib import suppress

import pytest

from rivven.log.checkpoint import ENDS_NAME
from tests.conformance.client import Client
from tests.conformance.deleting import ENCRYPTED, GRACE, deleted, files_of
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.slow, pytest.mark.durability, pytest.mark.timeout(300)]

STEPS = {
    "decided": "rivven.cluster.metadata.soft_delete:decide",
    "committed": "rivven.cluster.replicas:Replicas.follow_name",
    "partitions renamed": "rivven.groups.service:GroupCoordinator.topics_renamed",
    "offsets decided": "rivven.groups.topic_renames:move_events",
    "files going": "rivven.log.directory:LogDirectory.delete_partition",
    "files gone": "rivven.keys.topic_keys:TopicKeys.forget",
}
"""The broker kills itself once it has called this function while the file `armed` names it."""

PROGRAM = """#!{python}
import importlib, os, pathlib

def arm(step):
    module, _, path = step.partition(":")
    holder, (*owners, name) = importlib.import_module(module), path.split(".")
    for owner in owners:
        holder = getattr(holder, owner)
    function, armed = getattr(holder, name), pathlib.Path({armed!r})

    def deadly(*arguments):
        result = function(*arguments)
        if armed.exists() and armed.read_text() == step:
            armed.unlink()
            os.kill(os.getpid(), 9)
        return result

    setattr(holder, name, deadly)

for step in {steps!r}:
    arm(step)
from rivven_cli.entry import main
raise SystemExit(main())
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    made = ShippedBroker(
        tmp_path_factory.mktemp("kill"), settings=GRACE, extra={"storage": {"encryption": {"enabled": True}}}
    )
    made.make_first_credential()
    made.program, armed = made.directory / "patched", str(made.directory / "armed")
    made.program.write_text(PROGRAM.format(python=sys.executable, armed=armed, steps=list(STEPS.values())))
    made.program.chmod(0o700)
    yield made.start()
    made.end()


def killed_at(broker, step, change):
    (broker.directory / "armed").write_text(STEPS[step])
    with suppress(Exception), Client(broker.connection()) as client:  # The answer may be lost in any way.
        change(client)
    assert broker.wait() == -9
    broker.start()


@pytest.mark.parametrize(
    "step",
    [
        "committed",
        *(
            pytest.param(each, marks=pytest.mark.nightly)
            for each in ("decided", "partitions renamed", "offsets decided")
        ),
    ],
)
def test_topic_deletion_and_restore_are_atomic_under_kill(broker, step):
    with Client(broker.connection()) as client:
        name = client.create_topic()
        client.produced(name, b"0", b"1")
        assert client.commit("g", name, 2) == 0
    killed_at(broker, step, lambda client: client.delete_topic(name))
    with Client(broker.connection()) as client:
        assert (client.delete_topic(name) == 0) == (step == "decided")
        client.create_topic(name)
        assert (client.values(name), client.committed("g", name).committed_offset) == ([], -1)
        assert client.commit("g", name, 0) == 0

    def restore(_client=None):
        api_of(broker).post(f"/v1/deleted-topics/{name}/restore", {"name": f"{name}-old"})

    killed_at(broker, step, restore)
    if step == "decided":
        restore()
    with Client(broker.connection()) as client:
        assert client.values(f"{name}-old") == [b"0", b"1"]
        assert [client.committed("g", each).committed_offset for each in (name, f"{name}-old")] == [0, 2]


@pytest.mark.nightly
@pytest.mark.parametrize("step", ["committed", "files going", "files gone"])
def test_purge_interrupted_by_a_kill_is_finished_by_the_next_start(broker, step):
    with Client(broker.connection()) as client:
        name, topic_id = deleted(client, b"x")
    killed_at(broker, step, lambda _client: api_of(broker).post(f"/v1/deleted-topics/{name}/purge", {}))
    broker.until(lambda: not files_of(broker, topic_id))
    assert not list(backups.key_store(broker).rglob(f"*{topic_id}*"))


SCARCE = """
import os
from rivven.app.storage import Storage
async def space(self):
    return 1 << 20, 0 if os.path.exists("scarce") else 1 << 39
Storage.space = space
"""
"""While the file `scarce` exists, the disk counts as filling, and a purge matters from about 10 KB on."""

LARGE = os.urandom(20_000)


def test_soft_deleted_topics_are_purged_after_the_grace_period_or_early_when_the_disk_fills(tmp_path):
    broker, scarce = ShippedBroker(tmp_path, settings=GRACE), tmp_path / "scarce"
    broker.make_first_credential()
    broker.program = tmp_path / "patched"
    broker.program.write_text(
        f"#!{sys.executable}{SCARCE}from rivven_cli.entry import main\nraise SystemExit(main())"
    )
    broker.program.chmod(0o700)
    try:
        with Client(broker.start().connection()) as client:
            (small, _), (large, large_id) = deleted(client, b"1"), deleted(client, LARGE)
        scarce.touch()
        broker.until(lambda: broker.logs("had the last copy") and not files_of(broker, large_id))
        assert f"the deleted topic {large} " in broker.logged()
        broker.stop()
        broker.change(broker=GRACE | {"delete.topic.grace.ms": 1})
        with Client(broker.start().connection()) as client:
            _, brief = deleted(client, b"3")
        broker.until(lambda: not files_of(broker, brief))
        assert [each["topic"] for each in api_of(broker).listing("/v1/deleted-topics")] == [small]
    finally:
        broker.end()


@pytest.mark.cluster
@pytest.mark.nightly
def test_node_with_a_filling_disk_purges_only_its_own_replica_of_a_deleted_topic(tmp_path):
    cluster = ShippedCluster(tmp_path, settings=GRACE, extra=ENCRYPTED)
    cluster.patch(2, SCARCE)
    with cluster:
        cluster.create_topic(name="sales", replicas=[[2, 1, 3]])
        tiered.produce(cluster.connection(), "sales", [LARGE])
        with cluster.client(1) as client:
            topic_id = client.topic_id("sales")
            assert client.delete_topic("sales") == 0
        (cluster[2].directory / "scarce").touch()
        cluster.until(lambda: cluster[2].logs("can still be restored") and not files_of(cluster[2], topic_id))
        cluster[2].kill()
        cluster.start(2)
        cluster.until(lambda: api_of(cluster[1]).get("/v1/cluster")["whole"])
        assert not files_of(cluster[2], topic_id)
        with admin_of(cluster[1]) as admin:
            admin.restore_topic("sales")
        cluster.until(lambda: [len(row.isr_nodes) for row in cluster.partitions("sales")] == [3])
        cluster[1].stop()
        assert cluster.leader("sales") == 2
        with cluster.client(2) as client:
            assert cluster.until(lambda: client.values("sales")) == [LARGE]


@pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc")
def test_a_sync_that_fails_in_the_background_takes_the_directory_offline(tmp_path):
    """No request waits for the sync of the durable ends."""
    broker = ShippedBroker(tmp_path)
    broker.make_first_credential()
    broker.program = tmp_path / "patched"
    broker.program.write_text(f"""#!{sys.executable}
import errno, os
def fdatasync(fd, real=os.fdatasync):
    if os.path.exists("armed") and os.readlink(f"/proc/self/fd/{{fd}}").endswith("{ENDS_NAME}"):
        raise OSError(errno.ENOSPC, "No space left on device")
    real(fd)
os.fdatasync = fdatasync
from rivven_cli.entry import main
raise SystemExit(main())
""")
    broker.program.chmod(0o700)
    try:
        with Client(broker.start().connection()) as client:
            name = client.create_topic()
            (tmp_path / "armed").touch()
            client.produced(name, b"stored")
        broker.until(lambda: broker.logs("the data directory is offline until restart"))
    finally:
        broker.end()


@pytest.mark.nightly
def test_soft_deleted_topic_is_restored_from_the_bucket_backup_after_losing_all_disks(seaweed, tmp_path):
    remote = seaweed.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(tmp_path, settings=GRACE, extra=backups.backed_up(remote)) as broker:
        with Client(broker.connection()) as client:
            name = client.create_topic()
            topic_id = client.topic_id(name)
            tiered.produce(broker.connection(), name, [b"0", b"1", b"2"])
            assert (client.commit("g", name, 2), client.delete_topic(name)) == (0, 0)
        backups.wait_for_backup(broker)
        broker.kill()
        keyring = backups.lose_disks(broker, tmp_path / "keyring")
        assert backups.restore(broker, "--force", "--keyring", keyring).facts["restored"]
        with admin_of(broker.start()) as admin:
            admin.restore_topic(name)
            assert backups.go_on(broker.connection(), "g", name, 1) == [2]
            admin.delete_topic(name)
            assert backups.pieces(seaweed, remote, topic_id)
            admin.purge_topic(name)
        broker.until(lambda: not backups.pieces(seaweed, remote, topic_id))
