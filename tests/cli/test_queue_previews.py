"""The commands, `apply` and the console count the jobs that a change of a queue would lose or repeat."""

import pytest

from rivven.http.views.job_previews import COUNTED_RECORDS
from rivven.records.compression import ZSTD
from rivven.types import Operation, ResourceType
from rivven_client.failures import ClientFailed
from tests.cli.in_process import Terminal, quick_broker, run_command
from tests.conformance.client import Client, fresh, now_ms
from tests.conformance.sharing import ACCEPT, RELEASE, Sharer
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import put
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.num.partitions": 1,
        "log.retention.check.interval.ms": 500,
    }
    with quick_broker(tmp_path_factory.mktemp("broker"), settings) as running:
        yield running


@pytest.fixture
def wire(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def rivven(broker):
    return Terminal(broker)


@pytest.fixture
def name(rivven):
    rivven(f"queue create {(name := fresh('mails'))}")
    return name


def finish(wire, name, first, count):
    """Accepts the next jobs that are due, and leaves the group."""
    member = Sharer(wire, name)
    assert len(member.wait()) == count
    assert member.acknowledge((first, first + count - 1, ACCEPT)) == 0
    member.beat(member_epoch=-1)


def finish_behind_a_delayed_job(wire, name):
    put(wire, name, (b"later", now_ms() + 24 * HOUR_MS), *[(b"now", None)] * 200)
    finish(wire, name, 1, 200)


def texts(effects):
    return [effect["text"] for effect in effects]


def test_reset_counts_the_finished_jobs_behind_a_delayed_one(broker, wire, rivven, name):
    finish_behind_a_delayed_job(wire, name)
    expected = [
        f"the queue {name} runs 200 finished jobs of {name} again",
        f"the queue {name} loses 1 unfinished job of {name}: 1 delayed",
    ]
    told = rivven(f"group reset-offsets {name} --shift-by 1 --dry-run")
    assert told.out.split()[-4:] == ["0", "1", "1", "200"]
    assert [line.partition("warning: ")[2] for line in told.err.splitlines()] == expected
    plan = Visitor(web_of(broker)).get("/group/plan", group=name, topic=name, to="shift", value=1)
    assert texts(plan["effects"]) == expected
    [row] = rivven.json(f"group reset-offsets {name} --shift-by 1 --yes")
    for each in row, *plan["items"]:
        assert (each["lost_jobs"], each["repeated_jobs"]) == (1, 200)
    finish(wire, name, 1, 200)


def test_deletion_of_a_queues_group_warns_of_repeats_and_not_of_skips(broker, wire, rivven, name):
    finish_behind_a_delayed_job(wire, name)
    shown = Visitor(web_of(broker)).get("/group", group=name, deleting="true")["deletion_effects"]
    for said in " ".join(texts(shown)), rivven(f"group delete {name} --yes").err:
        assert "runs 200 finished jobs" in said and "skip" not in said
    finish(wire, name, 1, 200)


def test_shorter_retention_names_the_delayed_jobs_that_it_then_removes(broker, wire, rivven, name, tmp_path):
    later = (b"later", now_ms() + HOUR_MS)
    put(wire, name, later, later, later, (b"now", None))
    finish(wire, name, 3, 1)
    put(wire, name, later, later)  # No fetch has seen these.
    expected = f"the queue {name} may lose 5 unfinished jobs of {name}: 5 due too late for the retention"
    file = tmp_path / "queue.yaml"
    file.write_text(f"queues: [{{name: {name}, config: {{retention.ms: 600000}}}}]")
    assert expected in rivven(f"apply -f {file} --dry-run").err
    plan = Visitor(web_of(broker)).get(f"/topics/{name}/settings/plan", name="retention.ms", value="10min")
    assert expected in texts(plan["effects"])
    assert "job" not in rivven(f"topic alter {name} --set retention.ms=2h --dry-run").err
    assert "may lose 5 unfinished" in rivven(f"topic alter {name} --set retention.bytes=1 --dry-run").err

    effects = rivven.json(f"topic alter {name} --set retention.ms=1000")["effects"]
    assert [effect["records"] for effect in effects if effect["kind"] == "loses_jobs"] == [5]
    until(lambda: api_of(broker).get(f"/v1/groups/{name}")["jobs"]["lost"] == 5)


def test_shorter_retention_counts_old_waiting_jobs_but_not_those_that_it_waits_for(wire, rivven, name):
    ages_ms = 3 * HOUR_MS, 3 * HOUR_MS // 2, 0
    wire.produced(name, b"old", b"held", b"new", timestamps=[now_ms() - age for age in ages_ms])
    said = rivven(f"topic alter {name} --set retention.ms=1h --dry-run").err
    assert f"may lose 1 unfinished job of {name}: 1 waiting" in said


def test_trim_counts_unfinished_jobs_by_their_state(broker, wire, rivven, name):
    put(wire, name, (b"fails", None))
    with working(name, lambda job: 1 / 0, retry_after_s=3600, **login_of(broker)):
        until(lambda: api_of(broker).get(f"/v1/groups/{name}")["jobs"]["retrying"])
    put(wire, name, (b"done", None), (b"released", None), (b"held", None))
    member = Sharer(wire, name)
    assert (len(member.wait()), member.acknowledge((1, 2, ACCEPT, RELEASE))) == (3, 0)
    put(wire, name, (b"unread", None), (b"later", now_ms() + HOUR_MS))
    expected = (
        f"the queue {name} may lose 5 unfinished jobs of {name}:"
        " 1 waiting, 1 delayed, 2 waiting for a retry, 1 running"
    )
    assert rivven(f"topic trim {name} --all --dry-run").err == f"rivven: warning: {expected}\n"
    plan = Visitor(web_of(broker)).get(f"/topics/{name}/messages/plan", to="latest")
    assert texts(plan["effects"]) == [expected]


def test_open_transaction_makes_the_count_a_lower_bound(wire, rivven, name):
    wire.produced(name, b"plain")
    producer = Transactional(wire)
    assert not (producer.init() or producer.send(name, b"undecided"))
    told = rivven(f"group reset-offsets {name} --to-offset 2 --dry-run")
    assert "loses at least 1 unfinished job" in told.err and "a transaction is open" in told.err
    assert told.out.split()[-2:] == ["1+", "unknown"]
    assert not producer.end(commit=False)


def test_count_of_a_long_queue_is_cut_off_and_says_so(wire, rivven, name):
    for _ in range(COUNTED_RECORDS // 10_000 + 1):
        wire.produced(name, *[b""] * 10_000, codec=ZSTD)
    told = rivven(f"topic trim {name} --all --dry-run -o json")
    assert f"loses at least {COUNTED_RECORDS:,} unfinished jobs" in told.err and "too many" in told.err
    assert '"lost_jobs": null' in told.out


def test_hidden_queue_is_not_counted_and_the_preview_says_so(wire, rivven, name):
    finish_behind_a_delayed_job(wire, name)
    account = wire.create_user()
    wire.allow(account.user, Operation.ALL, ResourceType.TOPIC, name)
    said = rivven.as_user(account.user, account.password)(f"topic trim {name} --all --dry-run").err
    expected = f"the effect on jobs in {name} is not fully known: you may not describe every queue"
    assert said == f"rivven: warning: {expected}\n"
    query = {"change": "deletion", "group": name}
    answer = api_of(rivven.broker, account).get(f"/v1/topics/{name}/affected-jobs", query)
    assert answer == {"partitions": [], "incomplete": "you may not describe the group"}


def test_without_the_admin_api_the_preview_says_that_jobs_are_not_counted(broker, wire, name, tmp_path):
    finish_behind_a_delayed_job(wire, name)
    login = broker.connection().librdkafka_file(tmp_path / "login.properties")
    line = (
        f"--command-config {login} --timeout 120 topic alter {name} --set retention.ms=1h --dry-run -o json"
    )
    told = run_command(line.split())
    assert "is not fully known" in told.err and '"lost_jobs": null' in told.out


def test_tenant_gets_the_counts_of_its_own_queue_only(broker, wire, name):
    finish_behind_a_delayed_job(wire, name)
    tenant = make_tenant(broker, "acme")
    theirs = Terminal(broker, tenant.account())
    theirs(f"queue create {name}")
    with Client(tenant.connection()) as client:
        client.produced(name, b"a", b"b")
    said = theirs(f"topic trim {name} --all --dry-run").err
    assert said.endswith(f"warning: the queue {name} loses 2 unfinished jobs of {name}: 2 waiting\n")
    assert said.count("warning") == 1


@pytest.mark.parametrize(
    "query",
    [
        {"change": "reset"},
        {"change": "trim", "group": "g"},
        {"change": "retention"},
        {"change": "deletion", "group": "g", "offsets": "0:1"},
        {"offsets": "0:-1"},
    ],
)
def test_route_refuses_a_change_whose_fields_do_not_fit(broker, wire, query):
    with pytest.raises(ClientFailed, match=r"take|offsets"):
        api_of(broker).get(f"/v1/topics/{wire.create_topic()}/affected-jobs", query)
