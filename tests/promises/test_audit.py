"""The shipped broker records every path in a signed chain, and notices when the chain is cut or changed."""

import json

import pytest

from rivven.audit.verify import LOST_LINES, Verifier
from rivven.errors import ErrorCode as E
from rivven.log.files import OsFiles
from rivven.protocol import messages as m
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from tests.conformance.client import Client, batch, fresh, read_all
from tests.conformance.sharing import ask
from tests.conformance.transactional import worst
from tests.console.visitor import Visitor
from tests.features.tenants.clients import alter
from tests.promises.neighbours import PLAIN, callers, small_broker
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant
from tests.shipped.trail import assert_chained, events, log_of, wait_for
from tests.shipped.waiting import until

TRAIL = "__rivven_audit"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    audit = {"allowed": "each", "output": [{"type": "file"}, {"type": "topic"}]}
    made = small_broker(tmp_path_factory.mktemp("audit"), audit=audit)
    with made.unharmed():
        yield made


@pytest.fixture(scope="module")
def admins(broker):
    accounts = [make_tenant(broker, name, ()).account("default") for name in ("acme", "zeta")]
    with callers(broker, broker.admin, *accounts) as made:
        yield made


@pytest.fixture(params=["", "acme/default"], ids=["root", "tenant"])
def admin(admins, request):
    return admins[request.param]


def having(**fields):
    return lambda event: fields.items() <= event.items()


def verify(broker):
    log = log_of(broker)
    return Verifier(OsFiles(), log.with_name("signing.pub").read_bytes()).verify([str(log)])


def test_change_on_each_path_is_in_the_file_before_it_is_answered(broker, admin):
    client, topic, visitor = admin.kafka, fresh(), Visitor(admin.web)
    changes = {
        "create topic": lambda: client.create_topic(topic),
        "change setting": lambda: alter(client, 2, topic, "retention.ms", "100000"),
        "create ACL": lambda: client.allow("bob", Operation.READ, ResourceType.TOPIC, topic),
        "delete ACL": lambda: client.revoke_all("bob"),
        "create user": client.create_user,
        "delete topic": lambda: client.delete_topic(topic),
        "Admin API": lambda: admin.do("POST", "/v1/tokens", {"name": fresh()}),
        "console": lambda: visitor.do("POST", "/topics", name=fresh(), partitions=1),
        "registry": lambda: admin.do("PUT", "/registry/config", {"compatibility": "FULL"}),
    }
    for name, change in changes.items():
        before = len(events(broker))
        change()
        new = events(broker)[before:]
        intent = next(filter(having(result="intent", principal=f"user:{admin.name}"), new), None)
        assert intent, name
        result = having(result="success", event_type=intent["event_type"], request_id=intent["request_id"])
        assert any(map(result, new)), name


def test_topic_that_is_created_by_its_first_use_is_audited(broker, admins):
    admins[""].kafka.metadata(topic := fresh(), auto_create=True)
    created = {"event_type": "topic_create", "resource": f"topic:{topic}"}
    assert any(map(having(result="intent", **created), events(broker)))
    wait_for(broker, having(result="success", **created))


def test_produce_and_fetch_are_audited_on_the_fast_paths_too(broker, admin):
    topic = admin.kafka.create_topic()
    for offset in range(5):
        admin.kafka.produced(topic, b"one")
        admin.kafka.fetch(topic, offset)
    admin.kafka.delete_topic(topic)  # Its answer waits for all earlier lines.
    for action in "produce", "consume":
        uses = filter(having(action=action, resource=f"topic:{topic}", result="allowed"), events(broker))
        assert len({event["request_id"] for event in uses}) == 5, action


def test_denials_and_failed_logins_over_kafka_and_http_are_audited(broker, admin):
    topic, user = admin.kafka.create_topic(), admin.new_user()
    assert user.kafka.produce(topic, batch(b"one")).error_code == E.TOPIC_AUTHORIZATION_FAILED
    assert user.web.get(f"/rest/topics/{topic}/records").status == 403
    assert user.web.post("/v1/tenants", {"name": "mine"}).status == 403
    assert user.web.as_user(Account(user.account.user, "wrong")).get("/v1/topics").status == 401
    admin.kafka.delete_topic(topic)  # Its answer waits for all earlier lines.
    denials = filter(having(principal=f"user:{user.name}", result="denied"), events(broker))
    assert {event["action"] for event in denials} >= {"produce", "consume", "alter"}
    assert user.name in str(list(filter(having(action="login", result="failure"), events(broker))))


def test_audit_topic_holds_the_chain_and_no_client_can_change_it(admin):
    client, kind = admin.kafka, m.DeleteRecordsRequest
    assert_chained(until(lambda: first_lines(client)))
    trim = kind.DeleteRecordsTopic(name=TRAIL, partitions=[kind.DeleteRecordsPartition(offset=1)])
    assert worst(ask(client, kind(topics=[trim])))
    assert client.produce(TRAIL, batch(b"forged")).error_code
    assert client.delete_topic(TRAIL)
    if admin.realm:
        assert alter(client, 2, TRAIL, "retention.ms", "1")


def first_lines(client):
    return [record.value for record in read_all(client.fetch(TRAIL, 0).records)]


def test_tenants_trail_is_signed_and_has_all_its_own_events_and_no_others(admins):
    topics = {}
    for realm, admin in admins.items():
        topics[realm] = topic = admin.kafka.create_topic()
        admin.kafka.produced(topic, b"one")
        admin.kafka.delete_topic(topic)
    zeta = admins["zeta/default"]
    resource = f"topic:{topics[zeta.realm]}"

    def up_to_the_deletion():
        found = list(map(json.loads, first_lines(zeta.kafka)))
        return (
            any(map(having(event_type="topic_delete", resource=resource, result="success"), found)) and found
        )

    own = until(up_to_the_deletion)
    assert any(map(having(event_type="topic_create", resource=resource, result="intent"), own))
    assert any(map(having(action="produce", resource=resource), own))
    assert any(map(having(action="login", principal="user:alice"), own))
    assert any(event.get("details", {}).get("operator") for event in own)
    assert "signature" in own[-1]
    assert zeta.do("GET", "/v1/audit/verification")["findings"] == []
    for shown in own, zeta.do("GET", "/v1/audit/events?limit=1000"):
        assert [realm for realm, topic in topics.items() if topic in str(shown)] == [zeta.realm]


def test_tenants_events_are_hidden_from_other_tenants_and_from_readers_in_the_root(admins):
    root, topic = admins[""], admins["acme/default"].kafka.create_topic()
    reader = root.new_user((Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME))
    assert topic in str(root.do("GET", "/v1/audit/events?limit=100"))
    assert topic not in str(reader.do("GET", "/v1/audit/events?limit=100"))
    for stranger in root, admins["zeta/default"]:
        assert stranger.web.get("/v1/tenants/acme/audit/lines").status == 403


def test_chain_is_signed_up_to_the_stop_and_a_cut_is_recorded_at_the_next_start(tmp_path):
    with small_broker(tmp_path) as broker:
        wait_for(broker, having(action="checkpoint"))
        earlier = log_of(broker).read_bytes()
        with Client(broker.connection(PLAIN)) as client:
            client.create_topic()
        assert broker.stop() == 0
        report = verify(broker)
        assert (report.findings, report.signed_below) == ([], report.lines)
        assert [each["action"] for each in events(broker) if each["resource"] == "broker"] == [
            "start",
            "stop",
        ]
        log_of(broker).write_bytes(earlier)
        broker.start()
        assert broker.stop() == 0
    [finding] = verify(broker).findings
    assert finding.reason.startswith(LOST_LINES)
