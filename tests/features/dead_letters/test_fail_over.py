"""A dead letter outlives its coordinator, waits for its topic's leader, and is counted once."""

import re

import pytest

from rivven_client.jobs.dead_letters import position_group_of
from tests.cli.in_process import Terminal
from tests.cluster.served import coordinator, in_racks, move_coordinator, write
from tests.conformance.client import fresh
from tests.conformance.sharing import REJECT, Sharer, configure, send_dead_letters
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import letters
from tests.shipped.tenants import admin_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def test_new_coordinator_writes_a_pending_dead_letter_after_failover(tmp_path):
    with in_racks(tmp_path) as cluster:
        own = coordinator(cluster, name := fresh())
        leader, third = {1, 2, 3} - {own}
        cluster.create_topic(name=name, replicas=[(leader, third, own)])
        cluster.create_topic(name=f"dlq.{name}", replicas=[(third,)])
        with admin_of(cluster[own]) as admin:
            admin.alter_topic(f"dlq.{name}", {"errors.deadletterqueue.group.enable": "true"})
        write(cluster, name, b"a")
        with cluster.client(own) as home, cluster.client(leader) as client:
            assert send_dead_letters(client, name, f"dlq.{name}") == 0
            member = Sharer(home, name)
            cluster[third].stop()
            member.connect(client)
            assert (member.wait(), member.acknowledge((0, 0, REJECT))) == ([(b"a", 1)], 0)
        cluster.until(lambda: cluster[own].metric("rivven_dead_letters_blocked") == 1)
        with admin_of(cluster[leader]) as admin:
            jobs = cluster.until(lambda: admin.group(name).jobs)
        assert (jobs.unwritten, bool(jobs.unwritten_reason), jobs.dead) == (1, True, None)
        cluster[own].kill()
        cluster[third].start()
        with cluster.client(third) as client:
            assert {each["value"] for each in cluster.until(lambda: letters(client, name))} == {b"a"}
        for node in leader, third:
            visitor = Visitor(web_of(cluster[node]))
            run = {"group": name, "topic": name, "source": f"dlq.{name}"}
            cluster.until(
                lambda v=visitor, run=run: (
                    v.ask("POST", "/group/redrive", **run).json.get("stopped", 1) is None
                )
            )
            with admin_of(cluster[node]) as admin:
                jobs = cluster.until(lambda: admin.group(name).jobs)
            assert jobs.waiting and jobs.dead == 0


def test_only_the_coordinator_counts_dead_jobs_and_asks_another_node_for_the_redrive(tmp_path):
    def counts():
        found = {
            key: re.findall(r"(?m)^rivven_jobs_dead{.*} (.+)$", cluster[key].metrics()) for key in (1, 2, 3)
        }
        return {key: values for key, values in found.items() if values}

    with in_racks(tmp_path) as cluster:
        name = "mails"
        own, position = coordinator(cluster, name), position_group_of(name, name)
        if coordinator(cluster, position) == own:
            move_coordinator(cluster, position)
        assert coordinator(cluster, name) == own != coordinator(cluster, position)
        cluster.create_topic(name=name, replicas=[(own,)])
        cluster.create_topic(name=f"dlq.{name}", replicas=[(own % 3 + 1,)])
        with admin_of(cluster[own]) as admin:
            admin.alter_topic(f"dlq.{name}", {"errors.deadletterqueue.group.enable": "true"})
        write(cluster, name, b"a")
        with cluster.client(own) as client:
            assert send_dead_letters(client, name, f"dlq.{name}") == 0
            assert configure(client, name, jobs_enable="true") == 0
            member = Sharer(client, name)
            assert (member.wait(), member.acknowledge((0, 0, REJECT))) == ([(b"a", 1)], 0)
        cluster.until(lambda: counts() == {own: ["1.0"]})
        Terminal(cluster[own])(f"group redrive {name} --topic {name} --yes")
        cluster.until(lambda: counts() == {own: ["0.0"]})
