"""A login reaches only its own namespace, on every path. `tests/features/tenants` has the long sweeps."""

import ssl
from contextlib import closing, suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode as E
from rivven.features.bridges.serving.share_groups import SHARE_GROUPS_KEY
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from tests.conformance import delegation, sharing
from tests.conformance.client import Client, batch, fetch_request, fresh, read_all
from tests.conformance.member import Member
from tests.conformance.sharing import ask
from tests.conformance.transactional import Transactional, settled, worst
from tests.conformance.wire import Closed, Refused
from tests.console.visitor import Visitor
from tests.features.bridges.sites import told_to_bridge
from tests.features.tenants import exchanging
from tests.features.tenants.clients import alter
from tests.promises.neighbours import AUTH, PLAIN, Caller, callers, small_broker
from tests.promises.rights import add_acls
from tests.shipped.connection import Account, Connection
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

DENIED = E.TOPIC_AUTHORIZATION_FAILED
ALL_TOPICS = Operation.ALL, ResourceType.TOPIC, "*"
WHOLE_CLUSTER = Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME


@pytest.fixture(scope="module")
def broker(tmp_path_factory, authority):
    directory = tmp_path_factory.mktemp("tenants")
    made = small_broker(directory)
    listeners = {
        "named": {"protocol": "sasl_ssl", "advertised": "{namespace}.localhost:0"},
        "two-factor": {"protocol": "sasl_ssl", "tls": authority.required_by(directory)},
        "sasl_ssl": {"protocol": "sasl_ssl", "sasl": ["SCRAM-SHA-256", "PLAIN", "OAUTHBEARER"]},
        PLAIN: {"protocol": PLAIN},
        "bound": {"protocol": "sasl_ssl", "sasl": ["SCRAM-SHA-256", "PLAIN"], "namespace": "acme/prod"},
        "mutual": {"protocol": "ssl", "tls": authority.required_by(directory)},
        "bound-mutual": {
            "protocol": "ssl",
            "tls": authority.required_by(directory),
            "namespace": "acme/prod",
        },
    }
    made.change(
        data_governance={"protect_masks": True},
        admin={"bind": "127.0.0.1:0", "tls": authority.required_by(directory) | {"client_auth": "optional"}},
        auth=AUTH | {"mtls_mapping": {"type": "common_name"}},
        listeners=[{"name": name, "bind": "127.0.0.1:0", **keys} for name, keys in listeners.items()],
    )
    with made.unharmed():
        yield made


@pytest.fixture(scope="module")
def admins(broker):
    """Each realm has `orders` and `cache.orders`, and a topic, a group and a transaction with its mark."""
    acme, zeta = make_tenant(broker, "acme", ("prod", "dev")), make_tenant(broker, "zeta")
    with callers(broker, broker.admin, acme.account(), acme.account("dev"), zeta.account()) as made:
        for realm, admin in made.items():
            client, name = admin.kafka, mark(realm)
            client.produced(client.create_topic("orders"), name.encode())
            client.create_topic("cache.orders", cleanup_policy="compact,delete")
            client.produced("cache.orders", name.encode(), keys=[b"key"])
            client.allow("*", Operation.DESCRIBE, ResourceType.TOPIC, client.create_topic(name))
            assert client.commit(name, name, 0) == 0
            producer = Transactional(client, name)
            assert producer.init() == producer.send_offset(name, name, 0) == 0
        yield made


@pytest.fixture
def acme(admins):
    return admins["acme/prod"]


@pytest.fixture
def zeta(admins):
    return admins["zeta/prod"]


def mark(realm):
    return "of-" + (realm.replace("/", "-") or "root")


def realms_in(answer):
    return [realm for realm in ("", "acme/prod", "acme/dev", "zeta/prod") if mark(realm) in str(answer)]


def reached(broker, listener, account=None, **options):
    """The realms whose topics a login sees, or None if it is refused."""
    connection = Connection(broker.ready["listeners"][listener], broker.pki.ca, account)
    try:
        with Client(replace(connection, **options)) as client:
            return realms_in(ask(client, m.MetadataRequest(topics=None)))
    except Refused, Closed, ssl.SSLError:
        return None


# -- names ---------------------------------------------------------------------------------------------------


def test_repeated_produce_and_fetch_of_one_name_stay_in_each_namespace(admins):
    """A connection's later requests take the fast paths."""
    topic = fresh()
    for admin in admins.values():
        admin.kafka.create_topic(topic)
    for offset in range(4):
        for realm, admin in admins.items():
            assert admin.kafka.produced(topic, mark(realm).encode()) == offset
            assert realms_in(read_all(admin.kafka.fetch(topic, offset).records)) == [realm]


def test_groups_of_one_name_are_separate_in_each_namespace(admins):
    for realm, admin in admins.items():
        client = admin.kafka
        assert client.committed("same", "orders").committed_offset == -1
        assert client.commit("same", "orders", 1) == 0
        assert sharing.configure(client, "orders", auto_offset_reset="earliest") == 0
        assert realms_in(sharing.Sharer(client, "orders").wait()) == [realm]
        member = Member(client, "matching", subscribed_topic_regex=".*of-.*")
        assert member.join() == 0
        member.wait_for(1)
        assert list(member.assigned) == [client.topic_id(mark(realm))]


@pytest.mark.parametrize(
    "listing",
    [
        m.MetadataRequest(topics=None),
        m.DescribeTopicPartitionsRequest(response_partition_limit=1000),
        m.DescribeLogDirsRequest(topics=None),
        m.ListGroupsRequest(),
        m.ListTransactionsRequest(),
        m.ListConfigResourcesRequest(),
        m.DescribeAclsRequest(
            resource_type_filter=1,
            resource_name_filter=None,
            pattern_type_filter=1,
            principal_filter=None,
            host_filter=None,
            operation=1,
            permission_type=1,
        ),
    ],
    ids=lambda listing: type(listing).__name__,
)
def test_kafka_listing_shows_only_the_callers_namespace(admins, listing):
    for realm, admin in admins.items():
        assert realms_in(ask(admin.kafka, listing)) == [realm]


def test_ids_and_stored_names_of_another_namespace_reach_nothing(admins, acme):
    topic_id, kind = acme.kafka.topic_id("orders"), m.DeleteTopicsRequest
    deletion = kind(topics=[kind.DeleteTopicState(name=None, topic_id=topic_id)], timeout_ms=10_000)
    session = acme.kafka.call(ApiKey.FETCH, 12, fetch_request("orders", 0, session_epoch=0)).session_id
    going_on = m.FetchRequest(session_id=session, session_epoch=1)
    stored = "@acme/prod.3/orders"
    assert stored in str(admins[""].do("GET", "/v1/metadata"))
    for client in (admin.kafka for admin in admins.values() if admin is not acme):
        assert client.fetch("", 0, version=13, topic_id=topic_id).error_code == E.UNKNOWN_TOPIC_ID
        assert worst(ask(client, deletion)) == E.UNKNOWN_TOPIC_ID
        assert client.call(ApiKey.FETCH, 12, going_on).error_code == E.FETCH_SESSION_ID_NOT_FOUND
        assert client.fetch(stored, 0).error_code
        assert client.produce(stored, batch(b"forged")).error_code


def test_producer_id_of_another_namespace_joins_no_transaction(acme, zeta):
    victim = Transactional(acme.kafka, name := fresh())
    assert victim.init() == victim.send_offset(name, "orders", 1) == 0
    other = Transactional(zeta.kafka, name, producer=(victim.id, victim.epoch))
    assert worst(settled(other.client, 4, other.offset_request(name, "orders", 7))) != 0


@pytest.mark.parametrize(
    "path",
    [
        "/v1/topics",
        "/v1/groups",
        "/v1/transactions",
        "/v1/caches/orders/key",
        "/rest/topics/orders/records?from=earliest",
    ],
)
def test_http_route_shows_only_the_callers_namespace(admins, path):
    for realm, admin in admins.items():
        assert realms_in(admin.web.get(path).text) == [realm]


def test_console_shows_only_the_callers_namespace(acme):
    visitor = Visitor(acme.web)
    assert realms_in(visitor.get("/topics")) == realms_in(visitor.get("/groups")) == ["acme/prod"]


def test_users_sessions_and_schemas_of_another_tenant_are_unknown(admins, acme, zeta):
    name = acme.new_user().name
    for path in "/v1/users", "/v1/sessions":
        assert name in str(acme.do("GET", path))
        assert name not in str(zeta.do("GET", path))
    assert name not in str(ask(zeta.kafka, m.DescribeUserScramCredentialsRequest(users=None)))
    [session] = [each for each in acme.do("GET", "/v1/sessions")["items"] if name in each["principal"]]
    assert zeta.web.ask("DELETE", f"/v1/sessions/{session['id']}").status == 404
    acme.do("PUT", "/registry/config", {"compatibility": "FULL"})
    changed = [realm for realm, admin in admins.items() if "FULL" in str(admin.do("GET", "/registry/config"))]
    assert changed == ["acme/prod"]


# -- the reach of rights -------------------------------------------------------------------------------------


def test_path_of_another_tenant_is_refused_even_for_the_operator(admins, acme, zeta):
    for path in "/v1/tenants/acme/users", "/v1/tenants/acme/namespaces/prod/topics":
        assert [each.web.get(path).status for each in (acme, zeta, admins[""])] == [200, 403, 403]
    assert zeta.web.get("/v1/tenants/acme").status == 403
    assert zeta.web.get("/v1/tenants/acme/namespaces/missing/topics").status == 403


def test_tenant_cannot_act_as_the_operator(acme):
    assert acme.web.get("/v1/metadata").status == acme.web.post("/v1/tenants", {"name": "x"}).status == 403
    assert alter(acme.kafka, 4, "", "log.retention.ms", "1") == E.CLUSTER_AUTHORIZATION_FAILED
    assert alter(acme.kafka, 2, "orders", "encryption.key", "other") == E.POLICY_VIOLATION
    assert worst(ask(acme.kafka, m.UnregisterBrokerRequest(broker_id=9))) == E.CLUSTER_AUTHORIZATION_FAILED


def test_namesake_of_the_super_user_has_no_rights_in_a_tenant(broker, acme):
    account = acme.kafka.create_user(broker.admin.user)
    with closing(Caller(broker, replace(account, user=f"{account.user}@acme/prod"))) as namesake:
        assert namesake.kafka.fetch("orders", 0).error_code == DENIED


def test_rights_in_one_namespace_reach_neither_its_tenant_nor_another_namespace(broker, acme):
    with closing(Caller(broker, replace(acme.account, user="alice@acme/default"))) as admin:
        manager = admin.new_user(ALL_TOPICS, WHOLE_CLUSTER)
        until(lambda: admin.kafka.fetch("__rivven_audit", 0).error_code == 0)
        assert manager.kafka.fetch("__rivven_audit", 0).error_code == DENIED
        users = ask(manager.kafka, m.DescribeUserScramCredentialsRequest(users=None))
        assert users.error_code == E.CLUSTER_AUTHORIZATION_FAILED
        for path in "/v1/users", "/v1/audit/lines", "/v1/tenants/acme/namespaces/prod/caches/orders/key":
            assert manager.web.get(path).status == 403


def test_reader_in_the_root_cannot_read_the_internal_topics_that_tenants_share(admins):
    reader = admins[""].new_user(ALL_TOPICS).kafka
    assert reader.fetch("orders", 0).error_code == 0
    assert reader.fetch("__consumer_offsets", 0).error_code == DENIED


@pytest.mark.parametrize("realm", ["", "acme/prod"])
def test_removed_acl_applies_at_once_while_there_are_tenants(admins, realm):
    reader = admins[realm].new_user(ALL_TOPICS)
    assert reader.kafka.fetch("orders", 0).error_code == 0
    admins[realm].kafka.revoke_all(reader.name)
    assert reader.kafka.fetch("orders", 0).error_code == DENIED


@pytest.mark.parametrize("realm", ["", "acme/prod"])
def test_topic_is_created_by_its_first_use_only_with_create(admins, realm):
    admin, topic = admins[realm], fresh()
    user = admin.new_user()
    add_acls(admin, f"User:{user.name}", ["all topic:*", "all cluster"], ["create topic:*", "create cluster"])
    assert user.kafka.metadata(topic, auto_create=True).topics[0].error_code == DENIED
    admin.kafka.revoke_all(user.name)
    add_acls(admin, f"User:{user.name}", [f"describe topic:{topic}", f"create topic:{topic}"])
    user.kafka.metadata(topic, auto_create=True)
    assert admin.kafka.delete_topic(topic) == 0


def test_removed_role_or_user_of_a_tenant_applies_at_once_in_its_namespaces(acme):
    reader, members = acme.new_user(), "/v1/tenants/acme/roles/consumer/members"
    acme.do("POST", members, {"members": [f"user:{reader.name}"]})
    assert reader.kafka.fetch("orders", 0).error_code == 0
    acme.do("DELETE", f"{members}/user:{reader.name}")
    assert reader.kafka.fetch("orders", 0).error_code == DENIED
    acme.do("DELETE", f"/v1/users/{reader.name}")
    assert reader.kafka.is_closed()


def test_protect_masks_binds_a_tenant_to_name_each_mask_that_it_lifts(acme):
    mask = {"name": "cards", "topics": ["cards"], "type": "MaskField", "config": {"fields": ["card"]}}
    acme.do("PUT", "/v1/rules", {"rules": [mask]})
    weaker = {"rules": [mask | {"config": {"fields": ["other"]}}]}
    refused = acme.web.ask("PUT", "/v1/rules", weaker)
    assert refused.status >= 400 and b"protect_masks" in refused.text
    acme.do("PUT", "/v1/rules", weaker | {"lift": ["cards"]})


# -- logins --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "PLAIN"])
def test_password_is_valid_only_in_its_tenant_and_on_its_listeners(broker, admins, acme, mechanism):
    def login(listener, account):
        return reached(broker, listener, account, mechanism=mechanism)

    assert login("sasl_ssl", acme.account) == ["acme/prod"]
    for user in "alice@zeta/prod", "alice", "alice@acme/missing":
        assert login("sasl_ssl", replace(acme.account, user=user)) is None
    assert login("sasl_ssl", replace(broker.admin, user=f"{broker.admin.user}@zeta/prod")) is None
    assert [login("bound", admin.account) for admin in admins.values()] == [None, ["acme/prod"], None, None]


def test_connection_cannot_log_in_again_to_another_namespace(admins, acme):
    with acme.connect() as client:
        client.login(acme.account)
    with acme.connect() as client, pytest.raises(Refused):
        client.login(admins["acme/dev"].account)


def test_certificate_is_valid_only_in_the_namespace_that_it_names(broker, admins, authority):
    def login(listener, name):
        return reached(broker, listener, client=authority.issue(name))

    assert login("mutual", "till@zeta/prod") == ["zeta/prod"]
    assert login("bound-mutual", "till") == ["acme/prod"]
    assert login("bound-mutual", "till@zeta/prod") is None
    assert login("mutual", "alice@acme/prod") is None, "a user with a password has this name"


def test_tenants_revocation_of_a_certificate_applies_beside_its_own_passwords(broker, acme, zeta, authority):
    files = authority.issue(fresh())
    web = replace(acme.web, certificate=files)
    visitor = Visitor(web)
    acme.do("POST", "/v1/revocations", {"kind": "certificate-fingerprint", "value": files.fingerprint})
    assert reached(broker, "two-factor", acme.account, client=files) is None
    assert web.get("/v1/topics").status == visitor.ask("GET", "/me").status == 401
    exchange = web.as_user(replace(acme.account, user=acme.name))
    form = "grant_type=client_credentials&scope=namespace:acme/prod"
    assert replace(exchange, certificate=files).post_form("/v1/tenants/acme/token", form).status == 401
    assert reached(broker, "two-factor", zeta.account, client=files) == ["zeta/prod"]
    assert replace(zeta.web, certificate=files).get("/v1/topics").status == 200


def test_server_name_selects_the_namespace_and_admits_no_other(broker, admins, acme):
    connection = Connection(broker.ready["listeners"]["named"], broker.pki.ca)
    tls = connection.ssl_context()
    tls.check_hostname = False
    named = SimpleNamespace(
        wrap_socket=lambda sock, **_: tls.wrap_socket(sock, server_hostname="dev--acme.localhost")
    )
    with Client(connection.as_user(replace(acme.account, user="alice")), context=named) as client:
        assert realms_in(ask(client, m.MetadataRequest(topics=None))) == ["acme/dev"]
    for account in acme.account, broker.admin:
        with pytest.raises(Refused):
            Client(connection.as_user(account), context=named).close()


def api_token(admin):
    return admin.do("POST", "/v1/tokens", {"name": fresh()})["token"]


def exchanged_token(admin):
    path = f"/v1/tenants/{admin.realm.partition('/')[0]}/token"
    web = admin.web.as_user(replace(admin.account, user=admin.name))
    answer = web.post_form(path, f"grant_type=client_credentials&scope=namespace:{admin.realm}")
    assert answer.status == 200, answer.text
    return answer.json["access_token"]


@pytest.mark.parametrize("make", [api_token, exchanged_token])
def test_token_is_valid_only_in_its_namespace(broker, admins, make):
    token = make(admins["acme/dev"])
    web = admins[""].web.with_token(token)
    assert realms_in(web.get("/v1/topics").text) == ["acme/dev"]
    assert web.get("/v1/tenants/acme/namespaces/prod/topics").status in (401, 403)
    assert web.get("/v1/users").status == 403
    assert [realm for realm in admins if realm and exchanging.accepted(broker, token, realm)] == ["acme/dev"]


def test_bound_listener_admits_only_the_delegation_tokens_of_its_namespace(broker, admins):
    bound = Connection(broker.ready["listeners"]["bound"], broker.pki.ca)
    admitted = []
    for realm, admin in admins.items():
        with Client(broker.connection("sasl_ssl", admin.account)) as client:
            token = delegation.made(client)
        with suppress(Refused), delegation.logged_in(bound, token, "SCRAM-SHA-256"):
            admitted.append(realm)
    assert admitted == ["acme/prod"]


def test_token_as_a_password_selects_no_other_namespace(broker, admins):
    for realm in "", "acme/dev":
        account = Account("anyone", api_token(admins[realm]))
        assert reached(broker, "sasl_ssl", account, mechanism="PLAIN") == [realm]
        assert reached(broker, "bound", account, mechanism="PLAIN") is None
        assert (
            reached(broker, "sasl_ssl", replace(account, user="alice@acme/prod"), mechanism="PLAIN") is None
        )


@pytest.mark.parametrize(
    ("method", "path", "body"), [("POST", "/suspend", {}), ("PATCH", "", {"networks": ["192.0.2.0/24"]})]
)
def test_suspended_or_fenced_tenant_loses_its_sessions_and_logins(broker, admins, method, path, body):
    tenant = make_tenant(broker, fresh(), ())
    with closing(Caller(broker, tenant.account("default"))) as admin:
        visitor, by_token = Visitor(admin.web), admin.web.with_token(api_token(admin))
        admins[""].do(method, f"/v1/tenants/{tenant.name}{path}", body)
        assert reached(broker, "sasl_ssl", admin.account) is None
        assert admin.web.get("/v1/topics").status == by_token.get("/v1/topics").status == 401
        assert visitor.ask("GET", "/me").status == 401
        assert admin.kafka.is_closed()


def test_recreated_namespace_inherits_no_session_token_or_topic(broker, acme):
    namespaces, account = "/v1/tenants/acme/namespaces", replace(acme.account, user="alice@acme/again")
    acme.do("POST", namespaces, {"name": "again"})
    with closing(Caller(broker, account)) as old:
        topic, tokens = old.kafka.create_topic(), [api_token(old), exchanged_token(old)]
        acme.do("DELETE", f"{namespaces}/again")
        assert old.kafka.is_closed()
    until(lambda: acme.web.post(namespaces, {"name": "again"}).status == 201)
    assert [acme.web.with_token(token).get("/v1/topics").status for token in tokens] == [401, 401]
    with closing(Caller(broker, account)) as new:
        assert new.kafka.describe_topic(topic).error_code == E.UNKNOWN_TOPIC_OR_PARTITION


# -- shared topics -------------------------------------------------------------------------------------------


def test_import_needs_an_export_by_a_reader_and_allows_only_reading(admins, acme, zeta):
    acme.kafka.produced(topic := acme.kafka.create_topic(), b"one")
    for user in acme.new_user(WHOLE_CLUSTER), acme.new_user(ALL_TOPICS):
        assert user.web.post("/v1/exports", {"topic": topic, "to": "zeta/prod"}).status == 403
    alias = acme.share(topic, zeta)
    assert admins["acme/dev"].web.post("/v1/imports", {"source": f"acme/prod/{topic}"}).status == 404
    assert zeta.kafka.values(alias) == [b"one"]
    assert zeta.new_user().kafka.fetch(alias, 0).error_code == DENIED
    assert zeta.kafka.produce(alias, batch(b"two")).error_code == DENIED
    assert zeta.kafka.delete_topic(alias) == alter(zeta.kafka, 2, alias, "retention.ms", "1") == DENIED
    assert zeta.web.post("/v1/exports", {"topic": alias, "to": "acme/dev"}).status == 404
    zeta.do("DELETE", f"/v1/imports/{alias}")
    assert zeta.kafka.fetch(alias, 0).error_code == E.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("earlier_fetches", [0, 3], ids=["general path", "fast path"])
def test_withdrawn_export_applies_to_a_waiting_fetch(acme, zeta, earlier_fetches):
    alias = acme.share(topic := acme.kafka.create_topic(), zeta)
    with zeta.connect() as reader:
        assert reader.list_offset(alias, -1).error_code == 0
        for offset in range(earlier_fetches):
            acme.kafka.produced(topic, b"shared")
            assert reader.fetch(alias, offset, max_wait_ms=60_000).records
        sent = reader.send(ApiKey.FETCH, 12, fetch_request(alias, earlier_fetches, max_wait_ms=60_000))
        acme.do("DELETE", f"/v1/exports/{topic}/zeta/prod")
        acme.kafka.produced(topic, b"secret")
        entry = reader.receive(ApiKey.FETCH, 12, sent).responses[0].partitions[0]
        assert (entry.error_code, bytes(entry.records)) == (DENIED, b"")
        assert reader.list_offset(alias, -1).error_code == DENIED


def test_bridge_is_told_of_no_share_group_or_topic_of_another_tenant(acme, zeta):
    acme.kafka.produced(topic := acme.kafka.create_topic(), b"job")
    group = acme.share(topic, zeta)
    assert sharing.configure(zeta.kafka, group, auto_offset_reset="earliest") == 0
    assert sharing.Sharer(zeta.kafka, group).wait()
    assert topic not in told_to_bridge(acme.allow_bridge(), SHARE_GROUPS_KEY)
    importer = zeta.allow_bridge()
    listing = told_to_bridge(importer, SHARE_GROUPS_KEY)
    assert group in listing
    progress = told_to_bridge(importer, f"{SHARE_GROUPS_KEY}={group}")
    assert topic not in (listing + progress).replace(group, "")
