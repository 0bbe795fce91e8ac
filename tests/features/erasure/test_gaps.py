"""After an erasure, all that reads a topic goes on across its gaps, and nothing brings the records back."""

import json
import secrets

import pytest

from rivven.log.partition_notes import NOTES_NAME
from rivven.records.batch import Record, build_batch
from rivven.records.missing_offsets import RANGES_AT_ONCE
from rivven_client import sync
from rivven_client.admin.http import path
from rivven_client.client_thread import in_thread
from rivven_client.failures import ClientFailed, NotAllowed
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.client import Client, batch, fresh, now_ms, read_all
from tests.conformance.sharing import ACCEPT, RELEASE, Sharer, configure
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.bridges.sites import Site
from tests.features.dead_letters.queues import letters, queue, reject_all
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped import on_disk, trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.erasures import (
    CANARY,
    ERASABLE,
    NO_WAIT,
    erase,
    let_erase,
    order_erasure,
    plant_gaps,
    searched,
    stored_batches,
    wait_for_order,
)
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SETTINGS = NO_WAIT | backups.FEW_PARTITIONS
MAX_TIMESTAMP = -3


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as running:
        let_erase(api_of(running), running.admin.user)
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as client:
        yield client


def planted_in(client, **settings):
    return plant_gaps(client, client.create_topic(fresh("gaps"), **ERASABLE | settings))


def stored(client, topic):
    return [(each.offset, each.value) for _, records in stored_batches(client, topic) for each in records]


@pytest.mark.nightly
def test_cli_and_console_read_to_the_end_of_a_topic_with_erased_records(broker, client):
    planted = planted_in(client)
    topic, offsets = planted.topic, [offset for offset, _ in planted.committed]
    erase(api_of(broker), client, topic)

    done = rivven_as(broker, None, "consume", topic, "--from-beginning", "--exit-at-end", "-o", "json")
    assert [json.loads(line)["offset"] for line in done.stdout.splitlines()] == offsets, done.stderr
    done = rivven_as(broker, None, "query", f'select count(*) as n from "{topic}"', "-o", "json")
    assert json.loads(done.stdout) in ({"n": len(offsets)}, [{"n": len(offsets)}]), done.stderr
    visitor = Visitor(web_of(broker))
    for newest_first in (False, True):
        found = visitor.found(topic, newest_first=newest_first, limit=3)
        assert [offset for _, offset in found] == sorted(offsets, reverse=newest_first)
    assert api_of(broker).get(f"/v1/rules/scan/{topic}")["records"] == len(planted.all)

    records = [each for _, kept in stored_batches(client, topic) for each in kept]
    newest = max(records, key=lambda record: record.timestamp)
    found = [client.list_offset(topic, which).offset for which in (-2, -1, 0, MAX_TIMESTAMP)]
    assert found == [0, planted.end, offsets[0], newest.offset]


def test_producer_continues_after_its_last_batch_is_erased(broker, client):
    topic, (producer_id, epoch) = client.create_topic(**ERASABLE), client.producer_id()
    first, second = (
        batch(value, producer_id=producer_id, producer_epoch=epoch, base_sequence=at)
        for at, value in enumerate((CANARY, b"kept"))
    )
    assert client.produce(topic, first).error_code == 0
    erase(api_of(broker), client, topic)
    assert [client.produce(topic, each).base_offset for each in (first, second)] == [0, 1]
    assert stored(client, topic) == [(1, b"kept")]
    small = client.fetch(topic, 0, partition_max_bytes=1).records
    assert [each.offset for each in read_all(small)] == [1], "an answer is not just the empty batch"


def test_erased_job_leaves_a_dead_letter_without_data_and_blocks_no_other_job(broker, client):
    """The jobs are held, released, delayed or not yet seen, in a batch with others or alone."""
    name = queue(client, CANARY, CANARY, b"first", **ERASABLE)
    assert configure(client, name, jobs_enable="true") == 0
    member = Sharer(client, name)
    assert len(member.wait()) == 3 and member.acknowledge((1, 1, RELEASE), (2, 2, ACCEPT)) == 0
    for values in [CANARY], [CANARY, b"delayed"]:
        due = [(NOT_BEFORE_HEADER, b"%d" % (now_ms() + 3000))]
        jobs = [Record(at, now_ms(), None, value, due) for at, value in enumerate(values)]
        assert client.produce(name, bytes(build_batch(jobs))).error_code == 0
    member.fetch()
    for values in [CANARY, CANARY], [b"unseen", CANARY, b"last"], [CANARY]:
        client.produced(name, *values)
    erase(api_of(broker), client, name)
    assert member.acknowledge(share_session_epoch=-1) == member.beat(member_epoch=-1).error_code == 0

    ran = []
    with admin_of(broker) as admin:
        worker = sync.Worker(name, group=name, handler=ran.append, given=admin.connection.profile)
    try:
        in_thread(lambda: worker.run(until_empty=True)).result(120)
    finally:
        worker.stop()
    assert sorted(job.value for job in ran) == [b"delayed", b"last", b"unseen"]
    written = letters(client, name)
    assert {(each["error"], each["value"]) for each in written} == {("RecordGone", None)}
    spans = [
        [int(text) for key, text in each.headers if key.endswith("offset")] for each in dead(client, name)
    ]
    assert {at for first, last in spans for at in range(first, last + 1)} == {0, 1, 3, 4, 6, 7, 9, 11}


@pytest.mark.parametrize("jobs", ["true", "false"])
def test_share_consumer_acquires_all_but_the_erased_records_of_a_batch_with_many_gaps(broker, client, jobs):
    """The search for gaps ends early in the batch, and that for delays later."""
    name, count = client.create_topic(erasure_enable="true"), RANGES_AT_ONCE + 20
    assert configure(client, name, jobs_enable=jobs, auto_offset_reset="earliest") == 0
    due = [(NOT_BEFORE_HEADER, b"0")]
    values = [CANARY, b"kept"] * count
    records = [Record(at, now_ms(), None, value, due) for at, value in enumerate(values)]
    assert client.produce(name, bytes(build_batch(records))).error_code == 0
    erase(api_of(broker), client, name)
    member, acquired = Sharer(client, name), []

    def is_finished():
        member.fetch(max_records=count - 10, share_acquire_mode=1)
        parts = (part for topic in member.answer.responses for part in topic.partitions)
        runs = [
            (run.first_offset, run.last_offset, ACCEPT) for part in parts for run in part.acquired_records
        ]
        acquired.extend(at for first, last, _ in runs for at in range(first, last + 1))
        assert not runs or member.acknowledge(*runs) == 0
        return member.progress() == (2 * count, 0)

    until(is_finished)
    assert acquired == [*range(1, 2 * count, 2)]


def dead(client, name):
    return [each for _, records in stored_batches(client, f"dlq.{name}") for each in records]


def test_redrive_never_silently_resends_the_copy_of_an_erased_record(broker, client):
    member = reject_all(client, name := queue(client, CANARY, b"kept", CANARY, **ERASABLE))
    until(lambda: member.progress()[1] == 0)
    erase(api_of(broker), client, name)
    forced = "group", "redrive", name, "--topic", name, "--force", "-y", "-o", "json"
    done = rivven_as(broker, None, *forced)
    assert done.returncode and "an erasure may have removed its record" in done.stderr
    assert stored(client, name) == [(1, b"kept")]

    tiered.delete_records(client, name, 1)
    done = rivven_as(broker, None, *forced, "--skip", "--dry-run")
    assert f"offset 0 of dlq.{name}-0 is not sent: an erasure may have removed" in done.stderr
    plan = {"group": name, "topic": name, "source": f"dlq.{name}", "force": True, "skip": True}
    plan = Visitor(web_of(broker)).do("POST", "/group/redrive/plan", **plan)
    assert (plan["counts"], len(plan["notes"])) == ({"sent": 1, "gone": 2}, 2)


def test_tenant_needs_an_explicit_grant_to_erase_records_and_cannot_erase_an_imported_topic(broker):
    owner, importer = (make_tenant(broker, fresh()) for _ in range(2))
    with Client(owner.connection()) as client, Client(importer.connection()) as reader:
        client.produced(client.create_topic("orders", **ERASABLE), CANARY, b"kept")
        entry = searched(client, "orders")
        with owner.admin() as own, importer.admin() as other:
            own.export_topic("orders", to=f"{importer.name}/prod")
            other.import_topic(f"{owner.name}/prod/orders", alias="orders")
        let_erase(importer.api(), importer.user)
        inside, body = f"/v1/tenants/{owner.name}/namespaces/prod/erasures", {"topics": [entry]}
        for api, route in (owner.api(), inside), (api_of(broker), inside), (importer.api(), "/v1/erasures"):
            with pytest.raises(ClientFailed):
                api.post(route, body | {"id": secrets.token_hex(16)})
        with pytest.raises(NotAllowed):
            order_erasure(owner.api(), entry)
        [denial] = [
            each for each in owner.api().get("/v1/authz/denials")["items"] if each["action"] == "erase"
        ]
        assert "destroy evidence" in json.dumps(denial) and "role create" not in json.dumps(denial)
        assert reader.values("orders") == [CANARY, b"kept"]

        policy = {"subject": "role:dpo", "object": f"stream:{owner.name}/prod/orders", "action": "erase"}
        tenant = path("tenants", owner.name, "rbac")
        owner.api(None).post(f"{tenant}/policies", policy)
        owner.api(None).post(f"{tenant}/groupings", {"user": f"user:{owner.user}", "role": "role:dpo"})
        order_id = wait_for_order(owner.api(), order_erasure(owner.api(), entry))["id"]
        assert owner.api().get(path("erasures", order_id, "certificate"))
        for stranger in importer.api(), api_of(broker):
            with pytest.raises(ClientFailed, match="no such order"):
                stranger.get(path("erasures", order_id, "certificate"))
        assert reader.values("orders") == [b"kept"]
        assert importer.api().get(path("erasures"))["items"] == []
    trail.wait_for(broker, lambda each: each.get("tenant") == owner.name and is_grant_of_erase(each))


def is_grant_of_erase(event):
    return (event["resource"] or "").startswith("role:") and "erase" in json.dumps(event["details"])


@pytest.mark.nightly
def test_offset_gaps_from_erasure_are_not_reported_as_damage_after_a_crash_or_a_lost_gap_list(tmp_path):
    with ShippedBroker(tmp_path, settings=SETTINGS, extra={"storage": {"check_interval_secs": 1}}) as broker:
        let_erase(api_of(broker), broker.admin.user)
        with Client(broker.connection()) as client:
            planted = planted_in(client)
            erase(api_of(broker), client, planted.topic)
            folder = broker.data / f"partitions/{client.topic_id(planted.topic)}-0"
        assert not on_disk.holding(broker.data, CANARY)
        for lost in (), (NOTES_NAME,):
            broker.kill()
            for name in lost:
                (folder / name).unlink()
            for words in ("verify", broker.data), ("dump", "--records", *folder.glob("*.log")):
                done = execute([RIVVEN, "log", *words])
                assert done.returncode == 0, done.stdout + done.stderr
            before = dict(on_disk.contents(folder))
            assert execute([RIVVEN, "log", "repair", folder, "--yes"]).returncode == 0
            assert dict(on_disk.contents(folder)).items() >= before.items()
            broker.start()
            assert tiered.consume(broker.connection(), planted.topic) == {0: planted.committed}
            two_passes = 2 * sum(len(content) for _, content in on_disk.segments(broker.data))
            broker.until(lambda least=two_passes: broker.metric("rivven_checked_bytes_total") >= least)
            assert not broker.metric("rivven_partitions_offline")


@pytest.mark.nightly
def test_mirror_keeps_copying_after_an_erasure_on_source_or_target(broker, client, tmp_path):
    planted, late = planted_in(client), planted_in(client)
    erase(api_of(broker), client, late.topic)
    with ShippedBroker(tmp_path, settings=SETTINGS).unharmed() as away, Client(away.connection()) as there:
        target, topic = Site(away), planted.topic
        let_erase(api_of(away), away.admin.user)
        target.bridge("west", Site(broker), [topic, late.topic])
        target.until_status("west", lambda status: status["lag"] == 0 and len(status["partitions"]) == 2)
        assert tiered.consume(away.connection(), late.topic) == {0: late.committed}

        def goes_on(change, *values):
            """After the pause, the mirror compares its last batch with the source's."""
            target.rivven("bridge", "pause", "west")
            change()
            target.rivven("bridge", "resume", "west")
            end = client.produced(topic, *values) + len(values)
            target.until_status("west", lambda _: there.list_offset(topic, -1).offset == end)

        goes_on(lambda: erase(api_of(broker), client, topic), b"after the source's", CANARY)
        assert sum(CANARY in value for _, value in stored(there, topic)) > 1
        assert tiered.alter(there, topic, erasure_enable="true").error_code == 0
        goes_on(lambda: erase(api_of(away), there, topic), b"after its own")
        later = [(planted.end, b"after the source's"), (planted.end + 2, b"after its own")]
        assert tiered.consume(away.connection(), topic) == {0: planted.committed + later}


@pytest.mark.nightly
@pytest.mark.parametrize("encrypted", ["true", "false"])
def test_erased_records_are_absent_from_the_bucket_and_from_a_restore(seaweed, tmp_path, encrypted):
    """Without encryption the bytes show the canary. With it, a restore decrypts all that is listed."""
    remote = seaweed.settings(backup=True, backup_interval=0.2)
    options = {"settings": SETTINGS | tiered.QUICK, "extra": backups.backed_up(remote)}
    with ShippedBroker(tmp_path, **options).unharmed() as node:
        let_erase(api_of(node), node.admin.user)
        with Client(node.connection()) as client:
            both = [
                planted_in(client, encryption_enabled=encrypted, **settings)
                for settings in ({}, tiered.TIERED | ERASABLE)
            ]
            ids = [client.topic_id(each.topic) for each in both]
            node.until(lambda: tiered.segments(node, ids[1])[0] > both[1].end // 2)
            backups.wait_for_backup(node)
            before = {key for each in ids for key in backups.pieces(seaweed, remote, each)}
            assert any(CANARY in seaweed.read(key) for key in before) == (encrypted == "false")
            erase(api_of(node), client, *(each.topic for each in both))
        kept = before.intersection(key for each in ids for key in backups.pieces(seaweed, remote, each))
        assert kept < before
        assert not any(CANARY in seaweed.read(key) for key in seaweed.keys(remote["prefix"]))
        assert not on_disk.holding(node.data, CANARY)
        assert rivven_as(node, None, "remote", "verify").returncode == 0

        for restored in (False, True):
            if restored:
                backups.wait_for_backup(node)
                node.stop()
                keyring = backups.lose_disks(node, tmp_path / "keyring")
                assert backups.restore(node, "--keyring", keyring).facts["restored"]
                node.start()
            with Client(node.connection()) as client:
                for planted in both:
                    assert tiered.consume(node.connection(), planted.topic) == {0: planted.committed}
                    assert stored(client, planted.topic) == planted.all
                    assert client.list_offset(planted.topic, MAX_TIMESTAMP).offset in dict(planted.all)


@pytest.mark.nightly
@pytest.mark.cluster
def test_erasure_order_waits_for_an_offline_node_which_then_serves_no_erased_record(tmp_path):
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster:
        with cluster.client(1) as client:
            first = Transactional(client).coordinator()
        second, away = {1, 2, 3} - {first}
        let_erase(api := api_of(cluster[first]), cluster[first].admin.user)
        topic = cluster.create_topic(replicas=[[first, away, second]], **ERASABLE)
        cluster.wait_whole()
        with cluster.client(first) as client:
            planted = plant_gaps(client, topic)
            cluster[away].kill()
            cluster.until(lambda: away not in cluster.partitions(topic, first)[0].isr_nodes)
            planted.committed.append((client.produced(topic, CANARY, b"missed") + 1, b"missed"))
            order_id = order_erasure(api, searched(client, topic))
        order = wait_for_order(api, order_id, lambda order: order["waiting_for"] == [away])
        assert (order["state"], order["problems"]) == ("running", [f"node {away} is away"])
        assert on_disk.holding(cluster[away].data, CANARY)
        cluster.start(away)
        wait_for_order(api, order_id)
        assert not any(on_disk.holding(cluster[node].data, CANARY) for node in (1, 2, 3))
        cluster.wait_whole()
        cluster[first].stop()
        assert cluster.leader(topic) == away
        assert tiered.consume(cluster.connection(), topic) == {0: planted.committed}
