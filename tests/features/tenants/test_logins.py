"""Every way of logging in selects a namespace, and a credential counts only in its own tenant."""

import re
import secrets
import socket
import ssl
from copy import deepcopy
from dataclasses import replace

import kafka
import pytest
from confluent_kafka import Producer

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol import scram
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_client.admin.http import path
from rivven_shared.token_text import format_token
from tests.conformance.client import Client, batch, fresh, produce_request
from tests.conformance.delegation import account_of, delete_user, expire, logged_in, made, seen
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.authority import Authority
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.connection import Account, Connection
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"]
PLACES = ["acme/default", "acme/prod", "acme/dev", "zeta/prod"]
SETTINGS = {"connection.failed.authentication.delay.ms": 0, "connections.max.reauth.ms": 3_600_000}


class Site:
    """Each namespace has one topic that everybody may describe, and whose name says where a client is."""

    def __init__(self, directory):
        self.broker = broker = ShippedBroker(directory, settings=SETTINGS)
        self.clients = ClientAuthority(directory / "clients")
        hosts = Authority("hosts")
        self.hosts_ca = directory / "hosts.crt"
        self.hosts_ca.write_bytes(hosts.pem)
        certificate, key = hosts.issue(dns=("localhost", "b1.test", "*.b1.test")).write(directory, "b1")
        wild = {"cert_path": str(certificate), "key_path": str(key)}
        mutual = self.clients.required_by(directory)
        named = {"advertised": "{namespace}.b1.test:0"}
        sasl = {"protocol": "sasl_ssl", "sasl": MECHANISMS}
        listeners = {
            "sasl_ssl": sasl,
            "own": sasl | {"namespace": "acme/prod"},
            "named": sasl | named | {"tls": wild},
            "both": sasl | named | {"tls": wild, "namespace": "acme/prod"},
            "mutual": {"protocol": "ssl", "tls": mutual},
            "own-mutual": {"protocol": "ssl", "tls": mutual, "namespace": "acme/prod"},
            "named-mutual": {"protocol": "ssl", "tls": mutual | wild} | named,
            "open": {"protocol": "plaintext", "namespace": "acme/prod"},
            "nowhere": {"protocol": "plaintext", "namespace": "acme/missing"},
        }
        broker.change(
            insecure=True,
            auth={"mtls_mapping": {"type": "common_name"}},
            listeners=[
                {"name": name, "bind": "127.0.0.1:0", **deepcopy(keys)} for name, keys in listeners.items()
            ],
        )

    def fill(self):
        self.acme = make_tenant(self.broker, "acme", ("prod", "dev"))
        self.zeta = make_tenant(self.broker, "zeta")
        for place in PLACES:
            tenant, namespace = place.split("/")
            with Client(getattr(self, tenant).connection(namespace)) as client:
                client.allow("*", Operation.DESCRIBE, ResourceType.TOPIC, "*")
                client.create_topic(f"in-{tenant}-{namespace}")

    def at(self, listener, account=None, **changes):
        ca = self.hosts_ca if listener in ("named", "both", "named-mutual") else self.broker.pki.ca
        return replace(Connection(self.broker.ready["listeners"][listener], ca, account), **changes)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("logins"))
    with site.broker.unharmed():
        site.fill()
        yield site


class Asking:
    """A TLS context that sends another server name than the test client's."""

    def __init__(self, connection, host):
        self.context, self.host = connection.ssl_context(), host

    def wrap_socket(self, sock, server_hostname):
        return self.context.wrap_socket(sock, server_hostname=self.host)


def place_of(client):
    topics = client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)).topics
    places = [topic.name[3:].replace("-", "/") for topic in topics if topic.name.startswith("in-")]
    return places[0] if len(places) == 1 else places or "root"


def reached(connection, host="localhost"):
    """The namespace in which a login ends, or None."""
    try:
        with Client(connection, context=connection.ca and Asking(connection, host)) as client:
            return place_of(client)
    except Refused, Closed, ssl.SSLError:
        return None


def refusal(connection):
    with pytest.raises(Refused) as refused:
        Client(connection)
    return refused.value.code, refused.value.text


def with_bearer(connection, token, extension=""):
    with Client(connection, login=False) as client:
        client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="OAUTHBEARER"))
        return client.token(f"n,,\1auth=Bearer {token}\1{extension}\1".encode()) or place_of(client)


def challenge(site, user):
    with Client(site.at("sasl_ssl")) as client:
        client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
        first = scram.client_first(user, secrets.token_hex(12))
        return client.token(first.message).split(b",")[1:]


# -- passwords -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("mechanism", MECHANISMS[:3])
def test_login_name_selects_the_tenant_and_password_is_valid_only_there(site, mechanism):
    def login(user, password=site.acme.password):
        return reached(site.at("sasl_ssl", Account(user, password), mechanism=mechanism))

    assert login("alice@acme/prod") == "acme/prod"
    assert login("alice@acme/dev") == "acme/dev"
    assert login("alice@acme") == "acme/default"
    assert login("alice@zeta/prod", site.zeta.password) == "zeta/prod"
    assert [login(user) for user in ("alice@zeta/prod", "alice", "alice@acme/missing")] == [None] * 3
    assert login(f"{site.broker.admin.user}@acme/prod", site.broker.admin.password) is None


def test_root_user_with_the_exact_login_name_wins_over_a_tenant_user(site):
    with Client(site.broker.connection()) as root, Client(site.acme.connection()) as alice:
        own = alice.create_user(password="of the tenant")
        named = root.create_user(f"{own.user}@acme/prod", "of the root")
    assert reached(site.at("sasl_ssl", named)) == "root"
    assert reached(site.at("sasl_ssl", replace(named, password=own.password))) is None
    assert reached(site.at("sasl_ssl", Account(f"{own.user}@acme/dev", own.password))) == "acme/dev"


def test_tenant_user_name_may_be_an_email_address(site):
    with Client(site.acme.connection()) as alice:
        account = alice.create_user("bob@example")
    assert reached(site.at("sasl_ssl", replace(account, user="bob@example@acme/dev"))) == "acme/dev"
    assert reached(site.at("own", account)) == "acme/prod"


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "PLAIN"])
def test_login_to_unknown_or_suspended_tenant_fails_like_a_wrong_password(site, mechanism):
    paused = make_tenant(site.broker, fresh("paused"), ())
    right = site.at("sasl_ssl", paused.account("default"), mechanism=mechanism)
    assert reached(right) is not None
    before, wrong = challenge(site, right.account.user), refusal(right.with_password("wrong"))
    api_of(site.broker).post(path("tenants", paused.name, "suspend"))
    assert refusal(right) == refusal(right.as_user(Account("alice@nobody/prod", "x"))) == wrong
    assert challenge(site, right.account.user) == before
    web = web_of(site.broker)
    for account in right.account, Account("alice@nobody/prod", "x"):
        assert web.as_user(account).get("/v1/users").status == 401
    api_of(site.broker).post(path("tenants", paused.name, "resume"))
    assert reached(right) is not None


def test_scram_salt_is_the_same_in_all_namespaces_whether_or_not_the_user_exists(site):
    with Client(site.broker.connection()) as root:
        root.create_user("carol@home")
    users = "alice@acme", "ghost@acme", "alice@nobody", "carol@home"
    salts = [{tuple(challenge(site, user + end)) for end in ("", "/prod", "/missing")} for user in users]
    assert [len(each) for each in salts] == [1] * 4 and len(set.union(*salts)) == 4


def test_failed_logins_lock_out_and_are_audited_only_in_the_targeted_tenant(site):
    for _ in range(12):
        refusal(site.at("sasl_ssl", Account("alice@zeta/prod", site.acme.password), mechanism="PLAIN"))
    assert reached(site.acme.connection().with_mechanism("PLAIN")) == "acme/prod"
    assert reached(site.zeta.connection().with_mechanism("PLAIN")) == "zeta/prod"
    trail.wait_for(site.broker, lambda event: (event["tenant"], event["result"]) == ("zeta", "failure"))


def test_tenant_audit_trail_reveals_nothing_about_users_of_another_tenant(site):
    def digests():
        return set(re.findall(r"unknown user #\w+", site.broker.logged()))

    user, before = fresh("probe"), digests()
    assert reached(site.at("own", Account(f"{user}@zeta/prod", "guess"))) is None
    [digest] = site.broker.until(lambda: digests() - before)
    [event] = trail.wait_for(site.broker, lambda event: digest in (event["reason"] or ""))
    assert not event["tenant"]
    with Client(site.zeta.connection()) as client, pytest.raises(Refused):
        client.login(Account(f"{user}@acme/prod", "guess"))
    [event] = trail.wait_for(
        site.broker, lambda event: (event["tenant"], event["action"]) == ("zeta", "re-authenticate")
    )
    assert event["reason"] == "the new login is not one of this tenant"


def test_reauthentication_cannot_switch_to_another_namespace(site):
    with Client(site.acme.connection()) as client:
        client.login(site.acme.account("prod"))
        assert place_of(client) == "acme/prod"
    with Client(site.acme.connection()) as client, pytest.raises(Refused):
        client.login(site.acme.account("dev"))


def test_client_quota_does_not_affect_a_same_named_user_of_another_tenant(site):
    alter = m.AlterClientQuotasRequest
    entry = alter.EntryData(
        entity=[alter.EntityData(entity_type="user", entity_name="alice")],
        ops=[alter.OpData(key="producer_byte_rate", value=1000.0)],
    )
    tenants = [make_tenant(site.broker, fresh("rate")) for _ in range(2)]
    with Client(tenants[0].connection()) as slow, Client(tenants[1].connection()) as fast:
        assert slow.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, alter(entries=[entry])).entries[0].error_code == 0
        requests = [produce_request(each.create_topic(), batch(bytes(200_000))) for each in (slow, fast)]
        assert slow.call(ApiKey.PRODUCE, 9, requests[0]).throttle_time_ms > 0
        assert fast.call(ApiKey.PRODUCE, 9, requests[1]).throttle_time_ms == 0


# -- tokens --------------------------------------------------------------------------------------------------


def test_api_token_is_valid_only_in_the_namespace_where_it_was_created(site):
    with Client(site.acme.connection("dev")) as alice, Client(site.zeta.connection()) as other:
        token = made(alice)
        assert token.token_id in seen(alice) and token.token_id not in seen(other)
        assert expire(other, token.hmac).error_code == E.DELEGATION_TOKEN_NOT_FOUND
    text, shared = format_token(token.token_id, token.hmac), site.at("sasl_ssl", mechanism="PLAIN")
    with logged_in(shared, token) as client:
        assert place_of(client) == "acme/dev"
        asked = m.DescribeUserScramCredentialsRequest(users=None)
        answer = client.call(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, asked)
        assert answer.error_code == E.CLUSTER_AUTHORIZATION_FAILED, "the users are the tenant's"
    assert reached(shared.as_user(Account("anything", text))) == "acme/dev"
    assert with_bearer(shared, text) == with_bearer(shared, text, "namespace=acme/dev\1") == "acme/dev"
    assert b"invalid_token" in with_bearer(shared, text, "namespace=acme/prod\1")
    assert reached(shared.as_user(Account("alice@acme/prod", text))) is None
    assert reached(site.at("own", Account("alice", text), mechanism="PLAIN")) is None


@pytest.mark.parametrize("tenant", ["acme", None])
def test_scram_login_with_a_revoked_or_unknown_token_fails_like_a_wrong_secret(site, tenant):
    def refusal_of(account):
        with Client(site.at("sasl_ssl"), login=False) as client, pytest.raises(Refused) as refused:
            client.login(account, token_auth=True)
        return refused.value.code, refused.value.text

    def names_the_cause(event):
        return f"'{revoked.token_id}' is revoked" in (event["reason"] or "")

    with Client(site.acme.connection() if tenant else site.broker.connection()) as owner:
        active, revoked = made(owner), made(owner)
        assert expire(owner, revoked.hmac).error_code == 0
    secret = account_of(revoked).password
    wrong = refusal_of(Account(active.token_id, secret))
    assert wrong[0] == E.SASL_AUTHENTICATION_FAILED
    assert refusal_of(account_of(revoked)) == refusal_of(Account("abcdefghijkl2345", secret)) == wrong
    trail.wait_for(site.broker, lambda event: names_the_cause(event) and event["tenant"] == tenant)


def test_root_api_token_cannot_log_in_to_a_namespace(site):
    token = api_of(site.broker).post(path("tokens"), {"name": "root"})["token"]
    shared = site.at("sasl_ssl", mechanism="PLAIN")
    assert reached(shared.as_user(Account("svc@prod", token))) == "root"
    assert reached(shared.as_user(Account("alice@acme/prod", token))) is None
    assert b"invalid_token" in with_bearer(shared, token, "namespace=acme/prod\1")


def test_tenant_management_token_cannot_log_in_to_a_namespace(site):
    token = site.acme.api(None).post(path("tokens"), {"name": "routes"})["token"]
    assert web_of(site.broker).with_token(token).get("/v1/users").status == 200
    assert reached(site.at("sasl_ssl", Account("alice", token), mechanism="PLAIN")) is None


# -- listeners, server names and certificates ----------------------------------------------------------------


def test_namespace_listener_logs_users_in_only_to_its_namespace(site):
    def login(user, password=site.acme.password):
        return reached(site.at("own", Account(user, password)))

    assert [login(user) for user in ("alice", "alice@acme", "alice@acme/prod")] == ["acme/prod"] * 3
    assert login("alice@acme/dev") is login("alice@zeta/prod", site.zeta.password) is None
    assert reached(site.at("own", site.broker.admin)) is None


def test_anonymous_client_of_a_namespace_is_not_a_super_user(site):
    with Client(site.at("open", ca=None)) as client:
        assert place_of(client) == "acme/prod"
        assert client.try_create_topic("mine").error_code == E.TOPIC_AUTHORIZATION_FAILED
    assert reached(site.at("nowhere", ca=None)) is None


def test_tls_server_name_selects_the_namespace_of_a_login(site):
    alice = Account("alice", site.acme.password)
    assert reached(site.at("named", alice), "dev--acme.b1.test") == "acme/dev"
    assert reached(site.at("named", alice), "prod--zeta.b1.test") is None
    assert reached(site.at("named", site.acme.account("prod")), "dev--acme.b1.test") is None
    assert reached(site.at("named", site.broker.admin), "dev--acme.b1.test") is None
    assert reached(site.at("named", site.broker.admin), "b1.test") == "root"
    assert reached(site.at("both", alice), "prod--acme.b1.test") == "acme/prod"
    assert reached(site.at("both", alice), "dev--acme.b1.test") is None


def test_client_connects_to_the_host_name_advertised_for_its_namespace(site, monkeypatch):
    asked, resolve = set(), socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *rest: asked.add(host) or resolve("127.0.0.1", *rest)
    )
    connection = site.at("named", Account("alice", site.acme.password))
    settings = replace(connection, bootstrap=connection.bootstrap.replace("127.0.0.1", "dev--acme.b1.test"))
    producer = kafka.KafkaProducer(**settings.kafka_python())
    producer.send("in-acme-dev", b"by name").get(60)
    producer.close()
    assert asked == {"dev--acme.b1.test"}
    with Client(site.acme.connection("dev")) as client:
        assert client.values("in-acme-dev") == [b"by name"]


def test_client_certificate_selects_the_namespace_by_its_mapped_name(site):
    def login(name, listener="mutual", host="localhost"):
        return reached(site.at(listener, client=site.clients.issue(name)), host)

    assert login("till@acme/dev") == "acme/dev"
    assert login("till") == login("till@acme") == "root"
    assert login("till@nobody/prod") is None
    assert login("alice@acme/prod") is None, "that is the name of a user with a password"
    assert login("till", "own-mutual") == login("till@acme/prod", "own-mutual") == "acme/prod"
    assert login("till@zeta/prod", "own-mutual") is None
    assert login("till@acme/dev", "named-mutual", "dev--acme.b1.test") == "acme/dev"
    assert login("till@acme/prod", "named-mutual", "dev--acme.b1.test") is None
    assert login("till", "named-mutual", "dev--acme.b1.test") is None, "a client cannot choose its tenant"


def test_librdkafka_produces_with_a_certificate_of_a_namespace(site):
    with Client(site.zeta.connection()) as alice:
        alice.allow("till", Operation.WRITE, ResourceType.TOPIC, "in-zeta-prod")
        producer = Producer(site.at("mutual", client=site.clients.issue("till@zeta/prod")).librdkafka())
        producer.produce("in-zeta-prod", b"sold")
        assert producer.flush(60) == 0
        assert alice.values("in-zeta-prod") == [b"sold"]


# -- the end of sessions -------------------------------------------------------------------------------------


def test_a_deleted_user_and_an_expired_token_end_their_own_sessions(site):
    with Client(site.acme.connection()) as acme, Client(site.zeta.connection()) as zeta:
        password = acme.create_user("dave").password
        zeta.create_user("dave")
        token = made(zeta)
        with (
            Client(site.at("sasl_ssl", Account("dave@acme/dev", password))) as ours,
            Client(site.at("sasl_ssl", Account("dave@zeta/prod", password))) as theirs,
            logged_in(site.at("sasl_ssl"), token) as by_token,
        ):
            delete_user(acme, "dave")
            assert ours.is_closed()
            assert place_of(theirs) == place_of(by_token) == "zeta/prod"
            assert expire(zeta, token.hmac).error_code == 0
            assert by_token.is_closed()
            assert place_of(theirs) == "zeta/prod"


@pytest.mark.parametrize("change", ["suspend", "networks"])
def test_ending_a_tenants_sessions_leaves_other_sessions_open(site, change):
    tenant, operator = (
        make_tenant(site.broker, fresh("ending"), networks=["127.0.0.0/8"]),
        api_of(site.broker),
    )
    web = web_of(site.broker)
    visitor, neighbour = (Visitor(web.as_user(each.account())) for each in (tenant, site.acme))
    with Client(tenant.connection()) as ours, Client(site.acme.connection()) as theirs:
        assert visitor.ask("GET", "/me").status != 401
        if change == "suspend":
            operator.post(path("tenants", tenant.name, "suspend"))
        else:
            operator.patch(path("tenants", tenant.name), {"networks": ["192.0.2.0/24"]})
        assert ours.is_closed()
        assert (
            visitor.ask("GET", "/me").status == web.as_user(tenant.account()).get("/v1/users").status == 401
        )
        assert reached(tenant.connection()) is None
        assert place_of(theirs) == "acme/prod" and neighbour.ask("GET", "/me").status != 401
