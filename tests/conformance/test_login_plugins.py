"""A password provider and an installed mechanism on a running broker."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest
from confluent_kafka import Producer

from rivven.errors import ErrorCode
from rivven.identity.installed_mechanisms import THREADS
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import SaslAuthenticateRequest, SaslHandshakeRequest
from rivven.types import Operation, ResourceType
from tests.cluster.processes import Machine
from tests.conformance.client import Client
from tests.conformance.file_directory import Folder
from tests.conformance.sharing import send_dead_letters
from tests.conformance.web import web_of
from tests.conformance.wire import Refused, Wire
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import copies, letters, queue, reject_all
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant
from tests.shipped.trail import events

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return Folder(tmp_path_factory.mktemp("directory"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, folder):
    directory = tmp_path_factory.mktemp("broker")
    (directory / "policies").mkdir(mode=0o700)
    write_policy(directory, '@id("interns") forbid (principal in Group::"interns", action, resource);')
    extra = {
        "auth": {
            "mechanism": ["SCRAM-SHA-256", "PLAIN", "FOLDER"],
            "password_provider": folder.section | {"recheck_secs": 1},
            "removal_grace_secs": 1,
        },
        "authorization": {
            "super_users": ["User:admin"],
            "authorizers": ["acl", "rbac", "cedar"],
            "cedar": {"policy_dir": str(directory / "policies")},
        },
        # Some connections wait in the middle of their logins.
        "limits": {"handshake_timeout_secs": 120, "connection_timeout_secs": 120},
    }
    settings = {"connection.failed.authentication.delay.ms": 0}
    with (
        ShippedBroker(directory, settings=settings, extra=extra).patch(folder.installation).unharmed() as made
    ):
        web = web_of(made)
        assert web.post("/v1/topics", {"name": "orders"}).status == 201
        assert web.post("/v1/roles/admin/members", {"members": ["group:staff"]}).status < 300
        assert web.post("/v1/users", {"name": "carl", "groups": ["locals"]}).status == 201
        yield made


def write_policy(directory, text):
    (directory / "new").touch(0o600)
    (directory / "new").write_text(text)
    (directory / "new").replace(directory / "policies" / "rules.cedar")


def account(name):
    return Account(name, f"{name.lower()}-secret")


def web_as(node, name):
    return web_of(node).as_user(account(name))


def plain(node, who):
    return node.connection(account=who).with_mechanism("PLAIN")


def refusal_of(node, who):
    with Wire(node.connection(), login=False) as wire, pytest.raises(Refused) as refused:
        wire.login(who, "PLAIN")
    return refused.value.code


def make_token(web, **body):
    made = web.post("/v1/tokens", {"name": "test", **body})
    assert made.status == 201, made.text
    return made.json["token"]


def is_audited(node, text):
    return node.until(lambda: any(text in str(event) and "failure" in str(event) for event in events(node)))


@contextmanager
def condition(folder, name):
    (folder.path / name).touch()
    try:
        yield
    finally:
        (folder.path / name).unlink()


@contextmanager
def mechanism_chosen(node):
    with Wire(node.connection(), login=False) as wire:
        assert not wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="FOLDER")).error_code
        yield wire


def test_directory_user_logs_in_everywhere_with_the_rights_of_its_groups(node, folder):
    folder.set(ann=["staff"], ian=["staff", "interns"], nina=[])
    producer, errors = Producer(plain(node, account("ann")).librdkafka()), []
    try:
        producer.produce("orders", b"first", on_delivery=lambda error, _: errors.append(error))
        producer.flush(90)
    finally:
        producer.purge()
        producer.close()
    assert errors == [None]
    me = web_as(node, "ANN").get("/v1/whoami").json
    assert (me["principal"], me["groups"], me["credential"]) == ("User:ann", ["staff"], "provider")
    assert web_as(node, "ann").get("/registry/subjects").status == 200
    assert Visitor(web_as(node, "ann")).ask("GET", "/topics").status == 200
    assert [web_as(node, name).get("/v1/users").status for name in ("ann", "ian", "nina")] == [200, 403, 403]
    assert refusal_of(node, Account("ann", "a guess")) == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert web_of(node).as_user(Account("ann", "a guess")).get("/registry/subjects").status == 401
    assert is_audited(node, "not the password")


def test_local_secrets_stay_local_and_local_names_are_not_taken(node, folder):
    folder.set(admin=[], carl=[], gail=["locals"])
    tenant, token = make_tenant(node, "acme"), make_token(web_of(node))
    of_tenant = tenant.api(None).post("/v1/tenants/acme/tokens", {"name": "test"})
    before = folder.asked()
    by_id = Account(of_tenant["info"]["id"], of_tenant["kafka_password"])
    assert refusal_of(node, by_id) == ErrorCode.SASL_AUTHENTICATION_FAILED
    for who in (node.admin, tenant.account(), Account("anybody", token)):
        Wire(plain(node, who)).close()
    for name in ("admin", "Admin", "carl", "alice@acme/prod", "alice@ACME"):
        assert refusal_of(node, account(name)) == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert folder.asked() == before
    assert web_as(node, "gail").get("/v1/whoami").json["groups"] == []


def test_directory_user_gets_neither_a_token_in_a_tenant_nor_a_namesake_there(node, folder):
    folder.set(otto=["staff"])
    operator, tenant = web_as(node, "otto"), make_tenant(node, "zeta", admin="otto")
    assert operator.get("/v1/tenants/zeta").status == 200
    assert operator.post("/v1/tenants/zeta/tokens", {"name": "test"}).status == 403
    of_root = web_of(node).with_token(make_token(operator))
    of_tenant = tenant.api(None).post("/v1/tenants/zeta/tokens", {"name": "test"})["token"]
    assert of_root.get("/v1/tenants/zeta/tokens").status == 403
    folder.set(otto=None)
    node.until(lambda: of_root.get("/v1/whoami").status == 401)
    assert web_of(node).with_token(of_tenant).get("/v1/whoami").status == 200


def test_outage_revokes_nothing_but_a_leaver_loses_sessions_and_tokens(node, folder):
    folder.set(lea=["staff"], mo=["staff"], newcomer=[])
    tokens = [make_token(web_as(node, "lea")), make_token(web_of(node), owner="User:lea")]
    of_a_service = make_token(web_of(node), owner="User:in-no-directory")
    console = Visitor(web_as(node, "lea"))

    def statuses():
        answers = [web_of(node).with_token(token).get("/v1/whoami") for token in tokens]
        return {answer.status for answer in (*answers, console.ask("GET", "/topics"))}

    with Wire(plain(node, account("lea"))) as leaver, Wire(plain(node, account("mo"))) as mover:
        failures = node.metric("rivven_authentication_failures_total", required=False)
        with condition(folder, "down"):
            node.until(lambda: node.metric("rivven_password_provider_unchecked_users") >= 3)
            assert refusal_of(node, account("newcomer")) == ErrorCode.REQUEST_TIMED_OUT
            assert web_as(node, "newcomer").get("/v1/whoami").status == 503
            assert is_audited(node, "the directory is down")
            assert statuses() == {200}
        assert node.metric("rivven_authentication_failures_total", required=False) == failures
        folder.set(lea=None, mo=["sales"])
        assert leaver.is_closed(90)
        assert mover.is_closed(90)
    assert web_as(node, "mo").get("/v1/users").status == 403
    node.until(lambda: statuses() == {401})
    assert node.logs("user:lea has left for good")
    folder.set(lea=["staff"])
    assert web_as(node, "lea").get("/v1/whoami").status == 200
    assert statuses() == {401}
    assert web_of(node).with_token(of_a_service).get("/v1/whoami").status == 200


@pytest.mark.parametrize(("user", "by_token"), [("walt", False), ("wanda", True)])
def test_dead_letters_wait_for_a_leaver_and_do_not_pass_to_a_local_namesake(node, folder, user, by_token):
    folder.set(**{user: []})
    who = Account("anybody", make_token(web_as(node, user))) if by_token else account(user)
    with Client(node.connection()) as admin:
        served, held = queue(admin, b"a"), queue(admin, b"b")
        for kind in ResourceType.GROUP, ResourceType.TOPIC:
            admin.allow(user, Operation.ALL, kind, "*")
        with Client(plain(node, who)) as writer:
            assert [send_dead_letters(writer, name, f"dlq.{name}") for name in (served, held)] == [0, 0]
            assert copies(reject_all(admin, served)) == [b"a"]
            folder.set(**{user: None})
            assert writer.is_closed(90)
        reject_all(admin, held)
        assert node.logs(f"{held}' wait: User:{user} is disabled or deleted")
        assert web_of(node).post("/v1/users", {"name": user}).status == 201
        assert node.logs(f"{held}' wait: User:{user} is no longer a valid name for a user")
        assert letters(admin, held) == []


def test_installed_mechanism_takes_no_local_name_and_its_exception_is_audited(node):
    for token in (b"admin", b"carl", b"raise with-a-secret"):
        with mechanism_chosen(node) as wire, pytest.raises(Refused) as refused:
            wire.token(token)
        assert refused.value.code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert is_audited(node, "raised ValueError")
    assert "with-a-secret" not in node.logged()
    with mechanism_chosen(node) as local, mechanism_chosen(node) as external:
        local.token(b"local carl")
        external.token(b"zoe staff")
        assert web_of(node).post("/v1/users", {"name": "zoe"}).status == 201
        assert external.is_closed(90)


def test_hung_directory_delays_neither_local_logins_nor_a_new_forbid(node, folder):
    folder.set(eve=["staff"], waiter=[])
    eve = web_of(node).with_token(make_token(web_as(node, "eve")))
    assert web_of(node).post("/v1/roles/admin/members", {"members": ["user:eve"]}).status < 300
    assert eve.get("/v1/users").status == 200
    with ThreadPoolExecutor(1) as thread, ExitStack() as stack, condition(folder, "hung"):
        waiter = thread.submit(web_as(node, "waiter").get, "/v1/whoami")
        for _ in range(33):  # asyncio's own executor has at most 32 threads.
            wire = stack.enter_context(mechanism_chosen(node))
            wire.send(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=b"hang"))
        node.until(lambda: folder.asked().count("hang") == THREADS and "waiter" in folder.asked())
        Wire(plain(node, node.admin)).close()
        write_policy(node.directory, '@id("out") forbid (principal == User::"eve", action, resource);')
        node.until(lambda: eve.get("/v1/users").status == 403)
    assert waiter.result().status in (200, 503)


def test_provider_that_cannot_look_users_up_is_named_at_the_start(tmp_path, folder):
    settings = {"path": str(folder.path), "lookup_problem": "it has no service account"}
    extra = {"auth": {"password_provider": {"name": "folder", "settings": settings}}}
    with ShippedBroker(tmp_path, extra=extra).patch(folder.installation).unharmed() as started:
        assert started.logs("folder cannot look users up (it has no service account)")


@pytest.mark.nightly
def test_each_process_of_a_broker_asks_the_provider_and_ends_a_leaver(tmp_path, monkeypatch):
    folder = Folder(tmp_path / "directory")
    folder.set(lea=[])
    monkeypatch.setenv("PYTHONPATH", str(folder.path), prepend=os.pathsep)
    auth = {
        "mechanism": ["SCRAM-SHA-256", "PLAIN"],
        "password_provider": folder.section | {"recheck_secs": 1},
    }
    machine = Machine(ShippedBroker(tmp_path / "broker", extra={"auth": auth}))
    with machine.with_count(2).unharmed() as broker, ExitStack() as stack:
        by_token = Account("anybody", make_token(web_as(broker, "lea")))
        sessions = [
            stack.enter_context(
                Wire(replace(plain(broker, who), bootstrap=f"127.0.0.1:{machine.port + step}"))
            )
            for who in (account("lea"), by_token)
            for step in (0, machine.section["port_step"])
        ]
        folder.set(lea=None)
        assert [session.is_closed(90) for session in sessions] == [True] * 4


LAGGING = """
import pathlib
from rivven.cluster.membership.metadata_log import MetadataLog
from rivven.cluster.metadata.read_barrier import CatchUp
lag, receive, wait = pathlib.Path({!r}), MetadataLog._on_raft_message, CatchUp.wait
MetadataLog._on_raft_message = lambda *given: None if lag.exists() else receive(*given)
CatchUp.wait = lambda *given: lag.unlink(missing_ok=True) or wait(*given)
"""
"""While the file exists, a node gets no metadata. That ends when it tries to catch up."""


@pytest.mark.nightly
def test_node_that_lags_keeps_the_password_of_a_new_local_user(tmp_path):
    folder = Folder(tmp_path / "directory")
    auth = {"mechanism": ["SCRAM-SHA-256", "PLAIN"], "password_provider": folder.section}
    cluster = ShippedCluster(tmp_path / "cluster", extra={"auth": auth})
    for node_id in cluster.nodes:
        cluster.patch(node_id, folder.installation + LAGGING.format(str(tmp_path / f"lag-{node_id}")))
    with cluster:
        cluster.until(lambda: len(cluster.voters()) == 3)
        (tmp_path / "lag-3").touch()
        new = Account("new", "Local password 42!")

        def create():
            status = web_of(cluster[1]).post("/v1/users", {"name": new.user, "password": new.password}).status
            return status in (201, 409)

        cluster.until(create)
        status = cluster.until(lambda: {web_of(cluster[3]).as_user(new).get("/v1/whoami").status} - {503})
        assert (status, folder.asked()) == ({200}, [])


@pytest.mark.nightly
def test_leaver_loses_a_token_on_every_node_of_a_cluster(tmp_path):
    folder = Folder(tmp_path / "directory")
    folder.set(lea=[])
    auth = {
        "mechanism": ["SCRAM-SHA-256", "PLAIN"],
        "password_provider": folder.section | {"recheck_secs": 1},
        "removal_grace_secs": 1,
    }
    cluster = ShippedCluster(tmp_path / "cluster", extra={"auth": auth})
    nodes = list(cluster.nodes.values())
    for each in nodes:
        each.patch(folder.installation)
    with cluster, Wire(plain(nodes[2], account("lea"))) as session:
        token = make_token(web_as(nodes[1], "lea"))

        def statuses():
            return {web_of(each).with_token(token).get("/v1/whoami").status for each in nodes}

        nodes[0].until(lambda: statuses() == {200})
        folder.set(lea=None)
        assert session.is_closed(90)
        nodes[0].until(lambda: any("user:lea has left for good" in each.logged() for each in nodes))
        folder.set(lea=[])
        assert {web_as(each, "lea").get("/v1/whoami").status for each in nodes} == {200}
        nodes[0].until(lambda: statuses() == {401})
