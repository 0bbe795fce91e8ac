"""What the registry promises of any check. The broker has some more checks for that: see `sample_checks`."""

import re
from contextlib import contextmanager

import pytest

from rivven.app.health.single_run import CHARACTERS_MAX, FINDINGS_MAX
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client
from tests.health import sample_checks
from tests.health.gauge_front import counts_of
from tests.health.stage import findings_of
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

NO_REGULAR_RUNS = "import rivven.app.health.start as start\nstart.FIRST_RUN_SECONDS = 86_400\n"
QUICK_REGULAR_RUNS = (
    "import rivven.app.health.start as start\nstart.FIRST_RUN_SECONDS = start.INTERVAL_SECONDS = 0.2\n"
)


@contextmanager
def switched_on(nodes, *names):
    files = [node.directory / name for node in nodes for name in names]
    for file in files:
        file.touch()
    try:
        yield
    finally:
        for file in files:
            file.unlink()


def runs(node, name):
    return len((node.directory / name).read_text().splitlines())


def samples(node, account=None, **options):
    return [each for each in findings_of(node, account, **options) if each.area == "sample"]


def sample_counts(node):
    return {name: count for name, count in counts_of(node).items() if hasattr(sample_checks, name)}


def describing_user(node, *topics):
    """A user who may describe the cluster and these topics, and nothing else."""
    with Client(node.connection()) as client:
        account = client.create_user()
    for resource in ("cluster", *(f"topic:{name}" for name in topics)):
        Terminal(node)(
            f"acl create --principal user:{account.user} --resource {resource} --action describe --allow"
        )
    return account


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    made = ShippedBroker(tmp_path_factory.mktemp("registry"), extra=QUICK_LOGINS)
    with made.patch(NO_REGULAR_RUNS + sample_checks.PATCH).unharmed():
        yield made


def test_check_that_fails_or_hangs_is_unknown_and_hides_no_other(broker):
    with switched_on([broker], "broken", "hanging", "own"):
        answer = rest.findings(api_of(broker), query={"wait_secs": "1"})
    found = [each for each in answer["findings"] if each["area"] == "sample"]
    assert sorted((each["code"], each["subject"], each["unhealthy"]) for each in found) == [
        ("CHECK_FAILED", "check of BROKEN", True),  # It could have found an error.
        ("CHECK_FAILED", "check of HANGING", False),
        ("HANGING", "", False),
        ("OWN", "", False),
    ]
    assert not answer["healthy"]
    assert sample_checks.SECRET_NAME not in str(answer)
    assert broker.logs(sample_checks.SECRET_NAME)


def test_findings_and_their_texts_are_bounded_and_the_gauge_counts_all(broker):
    with switched_on([broker], "many"):
        found = samples(broker)
    assert len(found) == FINDINGS_MAX + 1
    assert found[-1].text.startswith(f"{150 - FINDINGS_MAX} more")
    assert max(len(each.text) for each in found) == CHARACTERS_MAX
    assert sample_counts(broker) == {"MANY": 150}


def test_costly_check_runs_only_on_request_and_stays_in_the_gauge_until_its_next_run(broker):
    with switched_on([broker], "costly"):
        assert samples(broker) == []
        assert [each.code for each in samples(broker, thorough=True)] == ["COSTLY"]
        assert samples(broker) == []
        assert sample_counts(broker) == {"COSTLY": 1}
        assert runs(broker, "costly") == 1
    assert samples(broker, thorough=True) == []
    assert sample_counts(broker) == {}


def test_scrape_runs_no_check(broker):
    findings_of(broker)
    with switched_on([broker], "own", "many", "costly"):
        broker.metrics()
        rest.metrics(api_of(broker))
        assert [runs(broker, name) for name in ("own", "many", "costly")] == [0, 0, 0]


def test_reader_with_only_describe_sees_less_and_leaves_no_denial_and_no_count(broker):
    with Client(broker.connection()) as client:
        shown, hidden = client.create_topic(), client.create_topic()
    reader = describing_user(broker, shown)
    findings_of(broker)
    with switched_on([broker], "own", "for_admins", "topics"):
        found = samples(broker, reader, thorough=True)
        assert sample_counts(broker) == {}
        assert {hidden, shown} <= {each.subject for each in samples(broker)}
        assert runs(broker, "for_admins") == 1
    assert {(each.code, each.subject, each.text) for each in found} == {
        ("OWN", "", "alter: False"),
        ("TOPIC", shown, "it exists"),
    }
    # A real denial marks the end of what the trail has about this user.
    with Client(broker.connection(account=reader)) as client:
        assert client.delete_topic(shown)

    def is_denial(event):
        return (event["principal"], event["result"]) == (f"user:{reader.user}", "denied")

    last = trail.wait_for(broker, lambda event: is_denial(event) and event["resource"] == f"topic:{shown}")
    assert list(filter(is_denial, trail.events(broker))) == last


def test_administrator_without_a_right_to_a_topic_does_not_lower_the_gauge(broker):
    with Client(broker.connection()) as client:
        hidden = client.create_topic()
    administrator = user_with(broker, {"cluster": ["describe", "alter"]})
    with switched_on([broker], "topics", "costly"):
        count = len(samples(broker))
        assert hidden not in {each.subject for each in samples(broker, administrator, thorough=True)}
    assert sample_counts(broker) == {"TOPIC": count, "COSTLY": 1}
    findings_of(broker, thorough=True)


def test_user_who_may_not_describe_the_cluster_gets_no_verdict(broker):
    with Client(broker.connection()) as client:
        nobody = client.create_user()
    with pytest.raises(ClientFailed) as refusal:
        findings_of(broker, nobody)
    assert refusal.value.kind is FailureKind.DENIED


def test_tenant_gets_only_its_own_findings_and_the_operator_none_of_them(broker):
    acme = make_tenant(broker, "acme", ("prod", "test"))
    for namespace in ("prod", "test"):
        with Client(acme.connection(namespace)) as client:
            client.create_topic(f"orders-of-{namespace}")
    with switched_on([broker], "own", "for_admins", "topics", "many", "broken"):
        found = samples(broker, acme.account("prod"), thorough=True)
        assert not [each for each in samples(broker) if "orders-of" in each.subject]
    assert {(each.code, each.subject) for each in found} == {
        ("OWN", "acme/prod"),
        ("FOR_ADMINS", "acme"),
        ("TOPIC", "orders-of-prod"),
    }


@pytest.mark.no_fork
def test_checks_are_not_imported_before_their_first_use(private_path):
    broker = ShippedBroker(private_path, extra=QUICK_LOGINS).patch(
        NO_REGULAR_RUNS
        + "import sys\n"
        + "sys.addaudithook(lambda event, given: event == 'exec' and print(given[0].co_filename, flush=True))"
    )

    def imported():
        return re.findall(r"rivven/\S*(?:health_checks|health/registry)\.py", broker.logged())

    with broker.unharmed():
        rest.cluster_status(api_of(broker))
        broker.metrics()
        assert imported() == []
        findings_of(broker)
        assert "rivven/identity/providers/provider_health_checks.py" in imported()


@pytest.mark.cluster
def test_each_node_counts_its_own_findings_and_judges_the_reader_itself(private_path):
    """Node 3 has no Admin API, and nobody asks for findings before the regular runs have counted them."""
    cluster = ShippedCluster(private_path, extra=QUICK_LOGINS)
    cluster[3].change(admin={"enabled": False})
    nodes = [node.patch(QUICK_REGULAR_RUNS + sample_checks.PATCH) for node in cluster.nodes.values()]

    def is_counted_once():
        controller = cluster.quorum().leader_id
        wanted = {key: {"OWN": 1, "FOR_ADMINS": 1} for key in cluster.nodes}
        wanted[controller]["MANY"] = 150
        return {key: sample_counts(node) for key, node in cluster.nodes.items()} == wanted

    with cluster, switched_on(nodes, "own", "for_admins", "costly"):
        with switched_on(nodes, "many"):
            cluster.until(is_counted_once)
        # The broker's own checks work without a reader too.
        cluster.until(lambda: not any("CHECK_FAILED" in counts_of(node) for node in nodes))
        assert [runs(node, "costly") for node in nodes] == [0, 0, 0]

        def seen_by(account):
            return {(each.code, each.text, each.nodes) for each in samples(cluster[1], account)}

        assert seen_by(None) == {("OWN", "alter: True", (1, 2, 3)), ("FOR_ADMINS", "it is found", (1, 2, 3))}
        reader = describing_user(cluster[1])
        cluster.until(lambda: seen_by(reader) == {("OWN", "alter: False", (1, 2, 3))})
        tenant = make_tenant(cluster[1], "acme").account()
        cluster.until(lambda: seen_by(tenant) == seen_by(None))
