"""The runbook docs/operate/fail-over.md, typed as it stands."""

from __future__ import annotations

import json
import shutil

import pytest
from confluent_kafka import Producer

from tests.features.bridges.runbook import blocks, runbook_in
from tests.features.bridges.running_clients import CARD, RunningClients
from tests.features.bridges.sites import SECONDS
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("jq"), reason="jq is not installed"),
]

SHOP = """
rivven --profile central topic create orders --partitions 2
rivven --profile central topic create customers --partitions 2 --set cleanup.policy=compact
rivven --profile central queue create mails --partitions 1
rivven --profile central rules create -f - <<END
rules:
  - {name: cards, topics: [customers], type: MaskField, config: {when: write, fields: [card], headers: []}}
END
"""

BILLING = """
rivven --profile central topic create invoices invoices-paid reports
rivven --profile central schema create invoices-value first.avsc
echo '{"id": 1}' | rivven --profile central produce invoices --encode
rivven --profile central produce reports stays
"""

TOPIC_OF = {"java": "orders", "plain": "orders", "idempotent": "orders", "mails": "mails"}
NEWCOMERS = [f"new-{number}" for number in range(1000)]
"""So many that a running consumer's position at the source is a valid offset at the standby too."""
FURTHER = 10


@pytest.fixture
def runbook(tmp_path):
    with runbook_in(tmp_path) as made:
        yield made


class Drill:
    """Compares the running clients' ledger with the sites."""

    def __init__(self, runbook, clients):
        self.runbook, self.clients = runbook, clients

    def until(self, condition, describe):
        def holds():
            self.clients.check()
            return condition()

        until(holds, 2 * SECONDS, describe)

    def let_clients_work(self):
        """Waits until every client has got on with its work."""
        clients = self.clients
        ledgers = {**clients.acknowledged, "finished jobs": clients.finished}
        ledgers |= {f"group {name}": values for name, values in clients.read.items()}
        before = {name: len(ledger) for name, ledger in ledgers.items()}

        def idle():
            return [name for name, ledger in ledgers.items() if len(ledger) < before[name] + FURTHER]

        self.until(lambda: not idle(), lambda: f"these stand still: {idle()}")

    def delete_customer(self, name):
        self.clients.delete_customer(name)
        self.until(lambda: name in self.clients.deleted, lambda: f"{name} is not deleted")

    def list_acknowledged(self):
        return {
            (TOPIC_OF.get(name, name), each)
            for name, own in self.clients.acknowledged.items()
            for each in [*own]
        }

    def find_missing(self, site):
        """Returns the acknowledged records that a site lacks."""
        acknowledged = self.list_acknowledged()
        return acknowledged - entries_of(lambda topic: self.runbook.stored(site, topic))

    def read_customers(self, site):
        """Returns the names in the table that compaction leaves. Each must have its newest version."""
        newest = dict(sorted(self.clients.acknowledged["customers"]))
        records = self.runbook.stored(site, "customers")
        assert CARD not in str(records) and not newest.keys() & {each["key"] for each in records}
        table = {(each["partition"], each["key"]): each["value"] for each in records}
        rows = [json.loads(value) for value in table.values() if value]
        assert all(row["version"] >= newest[row["name"]] for row in rows), (rows, newest)
        return sorted(row["name"] for row in rows)

    def wait_for_readers(self, without=frozenset()):
        """Waits until each group has read all acknowledged orders, and each acknowledged job has run."""
        due = self.list_acknowledged() - without

        def unread():
            done = [("orders", name, {*values}) for name, values in self.clients.read.items()]
            done.append(("mails", "worker", {value for _, value in [*self.clients.jobs]}))
            return [
                (name, value)
                for own, name, got in done
                for topic, value in due
                if topic == own and value not in got
            ]

        self.until(lambda: not unread(), lambda: f"skipped: {sorted(unread())}")


def entries_of(records_of):
    """Returns the records of the drill's topics in the form of `Drill.list_acknowledged`."""
    rows = [json.loads(each["value"]) for each in records_of("customers") if each["value"]]
    plain = {(topic, each["value"]) for topic in ("orders", "mails") for each in records_of(topic)}
    return plain | {("customers", (row["name"], row["version"])) for row in rows}


def fail_over_by_force(drill):
    """Returns the acknowledged records that the standby lacks."""
    runbook = drill.runbook
    central, west = runbook.central, runbook.west
    west.until_status("site", lambda status: status["copied_groups"] == 3)
    runbook.wait_for_copies()
    # Only the bridge is cut, so the clients still get acknowledgements.
    with central.link.outage():
        drill.let_clients_work()
        central.served.kill()
    central.firewall.cut()
    runbook.follows("Fail over by force")
    at_central = drill.list_acknowledged()
    runbook.admit_clients_at_target()
    # The first producer that starts here must not get the id of one that is running.
    assert not west.produce("orders", NEWCOMERS)
    drill.let_clients_work()
    drill.delete_customer("ada")
    missing = drill.find_missing(west)
    assert {topic for topic, _ in missing} == {"orders", "mails", "customers"}
    assert missing <= at_central
    assert drill.read_customers(west) == ["bob", "carol", "dan"]
    drill.wait_for_readers(without=missing)
    drill.until(
        lambda: all(set(NEWCOMERS).issubset([*values]) for values in drill.clients.read.values()),
        lambda: "a group has skipped the standby's first records",
    )
    return missing


def test_running_clients_lose_no_acknowledged_record_in_a_fail_over_and_back(runbook, java, tmp_path):
    central, west = runbook.central, runbook.west
    runbook.types(SHOP)
    runbook.follows("Name the sites")
    access, create_bridge, dry_run = blocks("Prepare the standby")
    runbook.types(access + create_bridge)
    runbook.wait_for_copies()
    runbook.types(dry_run)
    with RunningClients(runbook.clients, java, tmp_path).running() as clients:
        drill = Drill(runbook, clients)
        drill.let_clients_work()
        missing = fail_over_by_force(drill)

        central.served.start()
        runbook.save_rest()
        saved = entries_of(runbook.saved)
        assert missing <= saved
        for heading in ("3. Send it to the target", "4. Delete the old topics", "5. Turn the bridge around"):
            runbook.follows(heading)
        runbook.types(access + create_bridge)
        central.until_status("site", lambda status: status["copied_groups"] == 3)

        west.firewall.cut()
        finished_at_west = {*clients.finished}
        runbook.follows("Fail over as planned")
        jobs_before = len(clients.jobs)
        runbook.admit_clients_at_target()
        drill.let_clients_work()
        drill.delete_customer("bob")
        clients.stop_producing.set()
        drill.until(lambda: all(each.done() for each in clients.producers), lambda: "a producer hangs")

        # Old values of the compacted topic stay in their file, since the application has written newer ones.
        assert drill.find_missing(central) == {each for each in missing if each[0] == "customers"}
        assert drill.read_customers(central) == ["carol", "dan"]
        drill.wait_for_readers()
        assert not finished_at_west & {offset for offset, _ in clients.jobs[jobs_before:]}
    runbook.save_rest()
    assert not entries_of(runbook.saved)


def invoice_schema(*more):
    fields = [{"name": "id", "type": "long"}, *({"name": e, "type": "string", "default": ""} for e in more)]
    return json.dumps({"type": "record", "name": "Invoice", "fields": fields})


def diverge_and_fail_over(runbook):
    """Returns a producer whose transaction is open at the source, and aborted at the target."""
    central, west = runbook.central, runbook.west
    producer = Producer(central.settings(transactional_id="payments", transaction_timeout_ms=900_000))
    producer.init_transactions(SECONDS)
    assert not central.produce("invoices-paid", ["copied"])
    producer.begin_transaction()
    producer.produce("invoices-paid", "committed late")
    assert not producer.flush(SECONDS)
    runbook.wait_for_copies()
    with central.link.outage():
        runbook.follows("Fail over by force")
    for site, field in (("central", "currency"), ("west", "region")):
        (runbook.directory / "second.avsc").write_text(invoice_schema(field))
        assert "the id 2" in runbook.types(
            f"rivven --profile {site} schema create invoices-value second.avsc"
        )
        runbook.types(
            f"""echo '{{"id": 2, "{field}": "EU"}}' | rivven --profile {site} produce invoices --encode"""
        )
    runbook.types("rivven --profile central topic add-partitions invoices-paid 2 --yes")
    assert not central.produce("invoices-paid", ["in a new partition"], partition=1)
    west.served.restart()
    ends = [tuple(each.values()) for each in west.status("billing")["copy_ends"]]
    assert ends == [("invoices", 0, 1), ("invoices-paid", 0, 1)]
    return producer


def test_one_application_fails_back_with_a_late_commit_and_a_schema_id_of_both_sites(runbook):
    central, west = runbook.central, runbook.west
    (runbook.directory / "first.avsc").write_text(invoice_schema())
    runbook.types(BILLING)
    runbook.follows("Move one application at a time")
    create_bridge = blocks("Prepare the standby")[1]
    runbook.types(create_bridge)
    save_rest, [delete_topics] = blocks("2. Save what was not copied")[1], blocks("4. Delete the old topics")
    assert "tells no ends" in runbook.types(save_rest, code=1)
    producer = diverge_and_fail_over(runbook)

    assert "payments" in runbook.types(f"trap 'export -p > variables' EXIT\n{save_rest}", code=1)
    runbook.types(delete_topics, code=2)
    producer.commit_transaction(SECONDS)
    runbook.save_rest()
    assert [each["value"] for each in runbook.saved("invoices-paid")] == [
        "committed late",
        "in a new partition",
    ]

    assert "the id 2" in runbook.types(blocks("3. Send it to the target")[0], code=14)
    register, send, delete_schema = blocks("A schema id that both sites gave out")
    for block in (register, send, delete_topics, delete_schema):
        runbook.types(block)
    runbook.follows("5. Turn the bridge around")
    runbook.types(create_bridge)
    runbook.wait_for_copies()
    runbook.follows("Fail over as planned")
    invoices = [{"id": 1}, {"id": 2, "region": "EU"}, {"id": 2, "currency": "EU"}]
    assert [each["value"] for each in runbook.stored(central, "invoices", "--decode")] == invoices
    assert [each["value"] for each in runbook.stored(central, "reports")] == ["stays"]
    assert "reports" not in runbook.types("rivven --profile west topic list")

    # The second site becomes the standby again, under the names of the first consent and bridge.
    runbook.save_rest()
    runbook.types(delete_topics)
    runbook.follows("5. Turn the bridge around")
    runbook.types(create_bridge)
    runbook.wait_for_copies()
    assert [each["value"] for each in runbook.stored(west, "invoices", "--decode")] == invoices


def test_rest_is_saved_of_topics_that_the_source_has_trimmed_or_made_anew(runbook):
    central = runbook.central
    runbook.types("rivven --profile central topic create remade trimmed --set erasure.enable=true")
    for topic in ("remade", "trimmed"):
        assert not central.produce(topic, ["copied", "copied too"])
    runbook.follows("Name the sites")
    runbook.types(blocks("Prepare the standby")[1])
    runbook.wait_for_copies()
    with central.link.outage():
        runbook.follows("Fail over by force")
    runbook.types("rivven --profile central topic delete remade --yes")
    runbook.types("rivven --profile central topic create remade")
    assert not central.produce("remade", ["new"]) and not central.produce("trimmed", ["deleted", "kept"])
    runbook.types("rivven --profile central topic trim trimmed --offset 3 --yes")

    assert "remade is shorter than its copy" in runbook.save_rest()
    assert [each["value"] for each in runbook.saved("remade")] == ["new"]
    assert [each["value"] for each in runbook.saved("trimmed")] == ["kept"]
    # No bridge copies this setting, so the page's next steps would lose it.
    assert "erasure.enable" in runbook.types("cat $REST/trimmed.settings.json")
