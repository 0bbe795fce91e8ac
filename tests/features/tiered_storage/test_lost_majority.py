"""The runbook for a lost majority, typed from its page, on an encrypted cluster with a backup."""

import json
import shutil
import time

import pytest
import yaml

from rivven.protocol import messages as m
from tests.cluster.machines import CONFIG, JOIN, Site, section, until
from tests.cluster.served import reassigned
from tests.conformance.client import Client
from tests.features.tiered_storage.backups import backed_up, commit
from tests.shipped.connection import Connection

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

DRY_RUNS, RECOVERY, REPLACEMENT = section("A lost majority")
DRY_RUN = DRY_RUNS.splitlines()[-1].partition("#")[0]
PRICES = [f"price-{number}" for number in range(40)]


@pytest.fixture
def remote(seaweed):
    return seaweed.settings(backup=True, backup_interval=2)


@pytest.fixture
def site(tmp_path, remote):
    with Site(tmp_path) as site:
        for machine in site.machines.values():
            file = machine.etc / "rivven.yaml"
            content = yaml.safe_load(file.read_text()) | backed_up(remote)
            content["broker"] |= {"offsets.topic.num.partitions": 4}
            file.write_text(yaml.safe_dump(content))
        site.found()
        site.types(f"{JOIN} # on 4\nrivven cluster status --wait --nodes 4")
        yield site


def wait_for_backup(site, node=1):
    now_ms = time.time() * 1000
    until(lambda: (site.web(node).get("/v1/remote").json.get("complete_ms") or 0) > now_ms)


def lose_the_majority(site, nodes=(2, 3)):
    site.lose(*nodes)
    for node in nodes:
        shutil.rmtree(f"{site.machines[node].data}-keys")


def move_offsets_off_node_1(site):
    asked = m.AlterPartitionReassignmentsRequest
    partition = asked.ReassignablePartition(partition_index=0, replicas=[2, 3, 4])
    topic = asked.ReassignableTopic(name="__consumer_offsets", partitions=[partition])
    with Client(Connection(f"127.0.0.1:{site.ports[1]['9093']}", site.pki.ca, site.admin)) as client:
        until(lambda: reassigned(client, topic))
    site.types("rivven cluster status --wait")


def consume(site, topic):
    return sorted(site.types(f"rivven consume {topic} --from-beginning --exit-at-end").split())


@pytest.mark.slow
def test_recovery_gets_compacted_partitions_without_a_survivor_back_and_keeps_the_groups_offsets(site):
    site.types(
        "rivven topic create prices --partitions 4 --replication-factor 1 --set cleanup.policy=compact"
    )
    site.types(f"rivven produce prices --key-separator : {' '.join(f'{each}:{each}' for each in PRICES)}")
    groups = [f"group-{number}" for number in range(4)]  # Their hashes are consecutive.
    for group in groups:
        commit(site.connection, group, "orders", 1)
    replicas = [row["replicas"] for row in site.json("rivven topic describe prices")["partitions"]]
    assert [2] in replicas or [3] in replicas
    wait_for_backup(site)
    lose_the_majority(site)

    assert "backup" not in site.types(DRY_RUNS).lower()
    site.types(RECOVERY + REPLACEMENT)
    assert consume(site, "prices") == sorted(PRICES)
    for group in groups:
        assert [row["committed"] for row in site.json(f"rivven group describe {group}")["offsets"]] == [1]
    site.check_records()
    wait_for_backup(site)
    site.types("rivven remote verify")


@pytest.mark.nightly
def test_groups_offsets_are_downloaded_after_the_loss_of_all_their_replicas(site):
    groups = [f"group-{number}" for number in range(4)]
    for group in groups:
        commit(site.connection, group, "orders", 1)
    move_offsets_off_node_1(site)
    wait_for_backup(site)
    lose_the_majority(site, (2, 3, 4))

    site.types("\n".join(line for line in (DRY_RUNS + RECOVERY).splitlines() if "# on 4" not in line))
    site.types(f"rivven cluster replace 4 --force --yes\n{JOIN} # on 4\n{REPLACEMENT}")
    logs = "".join(machine.tail(0) for machine in site.machines.values())
    assert "__consumer_offsets-0 is downloaded from the backup, up to" in logs
    for group in groups:
        assert [row["committed"] for row in site.json(f"rivven group describe {group}")["offsets"]] == [1]
        commit(site.connection, group, "orders", 2)
    site.check_records()


@pytest.mark.nightly
def test_survivors_behind_the_backup_are_told_so_and_can_be_recovered_without_a_bucket(site, seaweed, remote):
    site.types("systemctl stop rivven # on 4\nsystemctl stop rivven # on 1")
    fence = f"{remote['prefix']}fence"
    for name in ("late", "later"):  # The survivors may know the first new token.
        before = seaweed.read(fence)
        until(lambda name=name: site.web(2).post("/v1/users", {"name": name}).status != 503)
        until(lambda before=before: seaweed.read(fence) != before)
    lose_the_majority(site)

    assert site.types(DRY_RUNS.split("\n", 2)[2]).count("THE BACKUP IS NEWER") == 2
    assert site.json(DRY_RUN)["backup_is_newer"] is True
    with seaweed.stopped():
        done = site.run(f"rivven cluster recover --config {CONFIG} --yes -o json")
    assert done.returncode == 0 and "could not be compared" in done.stderr
    assert json.loads(done.stdout)["backup_is_newer"] is None

    before = seaweed.read(fence)
    site.types(RECOVERY)
    until(lambda: "superseded" in site.run("rivven remote status").stdout)
    assert seaweed.read(fence) == before, "the fence protects the newer backup"
