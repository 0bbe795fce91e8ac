"""`rivven erase` together with a bucket, transforms, data rules, `rivven apply` and several processes."""

import json

import pytest

from tests.cluster.processes import PARTITIONS, Machine
from tests.features.erasure.desk import Desk, desk_in
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import CommittedReader, transform_runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.erasures import NO_WAIT, let_erase, wait_for_order
from tests.shipped.on_disk import holding
from tests.shipped.tenants import admin_of, api_of, rivven_as

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(400)]

ANN = "ann-the-customer"
HERS, HIS = (json.dumps({"who": who, "pad": "." * 500}).encode() for who in (ANN, "bob"))
ERASABLE = {"erasure.enable": "true"}
COMPACTED = ERASABLE | {"cleanup.policy": "compact", "delete.retention.ms": "0"}


def typed(broker, line, **options):
    done = rivven_as(broker, None, *line.split(), "-o", "json", **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def ordered(broker, topics):
    """Returns the plan, and the id of its order, which has started."""
    plan = typed(broker, f"erase {topics} --field who={ANN} --yes")
    [order] = plan["orders"]
    wait_for_order(api_of(broker), order["id"], lambda order: order["state"] != "waiting")
    return plan, order["id"]


def certified(broker, order, pem=None):
    """Waits for the order's end, and returns what `verify` says of its certificate."""
    wait_for_order(api_of(broker), order)
    file, key = (broker.directory / f"{order}.{suffix}" for suffix in ("json", "pub"))
    typed(broker, f"erase certificate {order} {file}")
    key.write_text(pem or typed(broker, "erase export-public-key")["pem"])
    return typed(broker, f"erase verify {file} --public-key {key}")


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("together"), NO_WAIT) as desk:
        role = {"name": "erasers", "permissions": ["topic:t*:erase"], "members": ["user:admin"]}
        typed(desk.broker, "apply -f -", input=json.dumps({"roles": [role]}))
        yield desk


def test_erasure_works_on_a_topic_declared_by_apply_and_its_tombstones_pass_the_validation_rule(desk):
    broker, topic = desk.broker, {"name": "t-valid", "partitions": 1, "config": COMPACTED}
    rule = {"name": "valid", "topics": ["t-valid"], "type": "Validate", "config": {"action": "reject"}}
    typed(broker, "apply -f -", input=json.dumps({"topics": [topic], "rules": [rule]}))
    exported = rivven_as(broker, None, "export", check=True).stdout
    assert "- erase\n" in exported and "erasure.enable" in exported
    assert "no changes" in rivven_as(broker, None, "apply", "-f", "-", input=exported, check=True).stdout

    desk.send("t-valid", (ANN, HERS), ("bob", HIS))
    with pytest.raises(AssertionError, match="INVALID_RECORD"):
        desk.send("t-valid", ("eve", "no JSON"), producer=desk.new_producer())
    _, order = ordered(broker, "t-valid")
    assert typed(broker, f"erase tombstones {order} --yes")["topics"][0]["written"] == 1
    assert certified(broker, order)["records"] == 1
    assert desk.stored("t-valid") == [(0, 1, b"bob", HIS)]


def test_transform_reads_across_erasure_gaps_and_erasure_plan_names_its_output(desk, tmp_path):
    broker, source, output = desk.broker, desk.topic(settings=ERASABLE), desk.topic(settings=ERASABLE)
    for values in [HERS], [HIS, HERS, HIS], [HERS], [HIS], [HERS, HERS]:
        desk.send(source, *values)
    import_module(desk.admin, guests.copy(), "copy")
    desk.admin.deploy_transform("copy", input=source, outputs=[output], start="earliest")
    plan, order = ordered(broker, source)
    assert plan["copies"] == [f"{output}, which the transform copy writes"]
    assert f"by the requester's word: {plan['copies'][0]}" in certified(broker, order)["does_not_cover"]

    with transform_runner(broker, tmp_path) as runner, CommittedReader(broker.connection(), output) as reader:
        runner.until(lambda: reader.values() == [HIS] * 3)
        desk.send(source, HERS, HIS)
        runner.until(lambda: reader.values() == [HIS] * 3 + [HERS, HIS])
        plan, order = ordered(broker, f"{source} {output}")
        assert (plan["copies"], certified(broker, order)["records"]) == ([], 2)
        desk.send(source, b"last")
        runner.until(lambda: reader.values()[5:] == [b"last"])
    assert [value for *_, value in desk.stored(output)] == [HIS] * 4 + [b"last"]


@pytest.mark.cluster
def test_cluster_erases_records_held_only_in_the_bucket_and_in_a_compacted_backup(seaweed, tmp_path):
    """The restore decrypts all that the bucket lists. The second order is open at that time."""
    remote = seaweed.settings(backup=True, backup_interval=0.2)
    settings = NO_WAIT | backups.FEW_PARTITIONS | tiered.QUICK
    with ShippedCluster(tmp_path, settings=settings, extra=backups.backed_up(remote)) as cluster:
        first, nodes, values = cluster[1], cluster.nodes.values(), [HERS, HIS, HERS] + [HIS] * 200
        let_erase(api_of(first), first.admin.user)
        cluster.create_topic(name="old", factor=3, encryption_enabled="true", **tiered.TIERED, **ERASABLE)
        for name in ("state", "later"):
            plain = {"encryption.enabled": str(name == "later").lower()}
            cluster.create_topic(name=name, factor=3, **COMPACTED, **plain)
        for key, value in (b"device", HIS), (b"device", HERS), (b"bob", HIS):
            for name in ("state", "later"):
                tiered.produce(cluster.connection(), name, [value], key=key)
        tiered.produce(cluster.connection(), "old", values)
        old, state = (backups.topic_id(first, name) for name in ("old", "state"))
        cluster.until(lambda: all(tiered.segments(node, old)[0] > 2 for node in nodes))
        backups.wait_for_backup(first)
        before = set(backups.pieces(seaweed, remote, old))

        def in_the_clear():
            keys = (key for each in (old, state) for key in backups.pieces(seaweed, remote, each))
            return [key for key in keys if HERS in seaweed.read(key)]

        assert in_the_clear()
        plan, order = ordered(first, "old state")
        assert [each["to_erase"] for each in plan["topics"]] == [2, 1]
        typed(cluster[2], f"erase tombstones {order} --yes")
        pem = typed(cluster[3], "erase export-public-key")["pem"]
        facts = certified(cluster[2], order, pem)
        assert (facts["nodes"], facts["bucket"], facts["records"]) == ([1, 2, 3], "checked", 3)
        assert before - set(backups.pieces(seaweed, remote, old)) == {min(before)}
        assert not in_the_clear() and not any(holding(node.directory, ANN.encode()) for node in nodes)

        _, second = ordered(first, "later")
        backups.wait_for_backup(first)
        for node in nodes:
            node.kill()
        keyrings = [backups.lose_disks(node, tmp_path / f"keyring-{at}") for at, node in enumerate(nodes)]
        done = backups.restore(first, "--force", *(word for each in keyrings for word in ("--keyring", each)))
        assert done.returncode == 0, done.stderr
        cluster.start()
        cluster.wait_whole()
        typed(first, f"erase tombstones {second} --yes")
        assert certified(first, second, pem)["nodes"] == [1, 2, 3]
        assert certified(first, order, pem) == facts
        assert tiered.consume(cluster.connection(), "old") == {
            0: [each for each in enumerate(values) if each[1] == HIS]
        }
        for name in ("state", "later"):
            assert tiered.consume(cluster.connection(), name) == {0: [(2, HIS)]}


@pytest.mark.cluster
def test_erasure_order_of_a_single_node_completes_after_growing_to_two_processes(tmp_path):
    machine = Machine(broker := ShippedBroker(tmp_path, settings=NO_WAIT | backups.FEW_PARTITIONS))
    with broker, admin_of(broker) as admin:
        let_erase(api_of(broker), broker.admin.user)
        desk = Desk(broker, admin)
        for name, settings in ("orders", ERASABLE), ("state", COMPACTED):
            admin.alter_topic(desk.topic(name=name, partitions=PARTITIONS), settings)
            for index in range(PARTITIONS):
                desk.send(name, (ANN, HERS), ("bob", HIS), partition=index)
        del desk
        pem, (_, first) = typed(broker, "erase export-public-key")["pem"], ordered(broker, "state")
    with machine.with_count(2):
        machine.types("cluster rebalance --yes")
        assert {row.leader for row in machine.rows("state")} == {1, 1001}
        typed(broker, f"erase tombstones {first} --yes")
        for order in first, ordered(broker, "orders")[1]:
            facts = certified(broker, order, pem)
            assert (facts["nodes"], facts["records"]) == ([1, 1001], PARTITIONS)
        assert not holding(broker.directory, ANN.encode())
        assert machine.read() == [HIS] * PARTITIONS
    assert "Traceback" not in broker.logged()
