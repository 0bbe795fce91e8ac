"""A clean stop loses no line of a tenant's audit trail or usage, whoever else stops with it."""

import json
import signal

import pytest
from confluent_kafka import Producer

from rivven.audit.unsent_file import UNSENT_NAME
from tests.cluster.processes import Machine
from tests.features.tenants.trails import own_event, own_events, own_lines
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.earlier import TENTH_RELEASE, program_of
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.trail import assert_chained
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(300)]

PARTITIONS = 6

HANGING_TRAIL = """
import asyncio
from rivven.features.tenants.audit.topics import TenantAuditTopics
append = TenantAuditTopics.append
async def hanging(self, topic, lines):
    if {stored}:
        await append(self, topic, lines)
    await asyncio.Event().wait()
TenantAuditTopics.append = hanging
import rivven.features.tenants.audit.writer as writer
writer.TENANT_EVENTS_MAX = {room}
"""


def tenant_with_orders(broker):
    tenant = make_tenant(broker, "acme")
    with tenant.admin() as admin:
        admin.create_topic("orders", partitions=PARTITIONS)
    return tenant


def write_to_each_partition(tenant):
    producer, errors = Producer(tenant.connection().librdkafka(enable_idempotence=True)), []
    for index in range(PARTITIONS):
        producer.produce("orders", b"x", partition=index, on_delivery=lambda error, _: errors.append(error))
    producer.flush(120)
    assert errors == [None] * PARTITIONS


def billed(tenant):
    usage = [event for event in own_events(tenant) if event["event_type"] == "usage"]
    return sum(event["details"]["produced_records"] for event in usage)


def assert_whole(tenant, records, nodes):
    def unsent():
        files = [file for node in nodes for file in node.data.rglob(UNSENT_NAME)]
        return [file for file in files if ".removed-" not in file.parent.name]

    until(lambda: not unsent())
    assert billed(tenant) == records
    assert "recovered" not in {event["action"] for event in own_events(tenant)}
    for lines in own_lines(tenant).values():
        assert_chained(lines)
    assert tenant.api().get("/v1/audit/verification")["findings"] == []


def test_restart_of_several_processes_and_the_step_down_to_one_lose_nothing(tmp_path):
    machine = Machine(ShippedBroker(tmp_path))
    with machine.with_count(3).unharmed() as broker:
        tenant = tenant_with_orders(broker)
        write_to_each_partition(tenant)
        broker.restart()
        assert_whole(tenant, PARTITIONS, [broker])
        write_to_each_partition(tenant)
        machine.with_count(1).restart()
        machine.wait_for_further()
        assert_whole(tenant, 2 * PARTITIONS, [broker])
        write_to_each_partition(tenant)
        broker.restart()
        assert_whole(tenant, 3 * PARTITIONS, [broker])


def test_surplus_process_without_partitions_is_removed_only_after_it_has_sent_its_lines(tmp_path):
    machine = Machine(ShippedBroker(tmp_path))
    with machine.with_count(2).unharmed() as broker:
        tenant = tenant_with_orders(broker)
        assert broker.stop() == 0
        machine.with_count(3).start()
        [newest] = [each for each in broker.ready["processes"] if each["node_id"] == 2001]
        settings = {"bootstrap.servers": newest["listeners"]["sasl_ssl"]}
        Producer(tenant.connection().librdkafka() | settings).list_topics(timeout=60)
        # The first process takes the trail with it, if it has that topic.
        machine.with_count(1).restart()
        machine.wait_for_further()
        assert "stop" in [json.loads(line)["action"] for line in own_lines(tenant)[2001]]


def test_rolling_restart_and_a_stop_of_all_nodes_at_once_lose_nothing(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        nodes, tenant = list(cluster.nodes.values()), tenant_with_orders(cluster[1])
        write_to_each_partition(tenant)
        for node in nodes:
            node.restart()
            cluster.wait_whole()
        assert_whole(tenant, PARTITIONS, nodes)
        write_to_each_partition(tenant)
        for node in nodes:
            node.signal(signal.SIGTERM)
        assert [node.wait() for node in nodes] == [0, 0, 0]
        cluster.start()
        cluster.wait_whole()
        assert_whole(tenant, 2 * PARTITIONS, nodes)


@pytest.mark.parametrize(("stored", "room"), [(False, 5000), (True, 5000), (False, 0)])
def test_stop_ends_in_its_limit_while_the_trail_hangs_and_the_lines_follow_once(tmp_path, stored, room):
    with ShippedBroker(tmp_path, extra={"shutdown_timeout_secs": 8}).unharmed() as broker:
        tenant, ordinary = tenant_with_orders(broker), broker.program
        broker.patch(HANGING_TRAIL.format(stored=stored, room=room))
        for _ in range(2):
            broker.restart()  # It asserts the code 0, which a stop that runs out of time does not have.
            write_to_each_partition(tenant)
        broker.program = ordinary
        broker.restart()
        assert_whole(tenant, 2 * PARTITIONS, [broker])
        until(lambda: own_events(tenant)[-1]["action"] != "stop")
        broker.kill()
        broker.start()
        own_event(tenant, action="recovered")
        assert billed(tenant) == 2 * PARTITIONS


def test_damaged_file_of_unsent_lines_is_named_and_the_trail_marks_the_loss(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker:
        tenant, ordinary = tenant_with_orders(broker), broker.program
        broker.patch(HANGING_TRAIL.format(stored=True, room=5000)).restart()
        until(lambda: own_events(tenant)[-1]["action"] != "stop")  # One batch is stored before it hangs.
        write_to_each_partition(tenant)
        assert broker.stop() == 0
        (broker.data / UNSENT_NAME).write_bytes(b"damaged")
        broker.program = ordinary
        broker.start()
        own_event(tenant, action="recovered")
        until(lambda: not (broker.data / UNSENT_NAME).exists())
        assert UNSENT_NAME in broker.logged()


def stop_with_unsent_lines(broker):
    """Returns the tenant, whose usage is now only in the file."""
    tenant, ordinary = tenant_with_orders(broker), broker.program
    broker.patch(HANGING_TRAIL.format(stored=False, room=5000)).restart()
    write_to_each_partition(tenant)
    assert broker.stop() == 0
    broker.program = ordinary
    return tenant


@pytest.mark.parametrize("encrypted", [False, True])
def test_file_of_unsent_lines_is_private_and_sealed_where_the_broker_encrypts(tmp_path, encrypted):
    with ShippedBroker(tmp_path, extra={"storage": {"encryption": {"enabled": encrypted}}}) as broker:
        tenant, file = stop_with_unsent_lines(broker), broker.data / UNSENT_NAME
        assert file.stat().st_mode & 0o777 == 0o600
        assert (b"acme" in file.read_bytes()) != encrypted
        broker.start()
        assert_whole(tenant, PARTITIONS, [broker])


def test_release_opens_a_directory_with_unsent_lines_and_a_namesake_never_gets_them(tmp_path):
    released = program_of(TENTH_RELEASE, tmp_path)  # It ignores the file.
    with ShippedBroker(tmp_path) as broker:
        stop_with_unsent_lines(broker)
        ordinary = broker.program
        for program in ordinary, released:
            verified = execute([program, "log", "verify", broker.data])
            assert verified.returncode == 0, verified.stdout + verified.stderr
        broker.program = released
        broker.start()
        api_of(broker).delete("/v1/tenants/acme")
        namesake = make_tenant(broker, "acme")
        assert (broker.data / UNSENT_NAME).exists()
        broker.program = ordinary
        broker.restart()
        assert_whole(namesake, 0, [broker])
