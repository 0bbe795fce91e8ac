"""Neither a repeated typo, nor a group that the broker cannot trust, locks a user of slapd out."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.conformance.client import Client, batch, fresh
from tests.conformance.web import web_of
from tests.conformance.wire import Closed
from tests.interop import with_confluent as confluent
from tests.interop.samples import samples
from tests.shipped.connection import Account
from tests.shipped.hold_clock import HoldClock
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import GROUPS, HIDDEN, Slapd, account, dn_of
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

KINDS = ("foreign", "hidden", "local")
POLICIES = "\n".join(
    f'@id("{effect}-{kind}") {effect} '
    f'(principal in Group::"{kind}", action, resource == Topic::"by-{effect}");'
    for effect in ("permit", "forbid")
    for kind in KINDS
)
REPEATED = "has refused this password"
MASK = "rules: [{name: cards, topics: [cards], type: MaskField, config: {fields: [card]}}]"


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        running.lock_after(3)
        yield running


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    return HoldClock(tmp_path_factory.mktemp("clock"))


@pytest.fixture(scope="module")
def broker(slapd, clock, tmp_path_factory):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "groups.cedar").write_text(POLICIES)
    # A refusal is not repeated on a second server, here the same one by StartTLS.
    settings = slapd.settings(groups_by="memberOf", urls=[slapd.ldaps, slapd.starttls])
    provider = {"name": "ldap", "settings": settings, "timeout_secs": 60, "recheck_secs": 3}
    engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}}
    made = PlainLoginBroker(
        tmp_path_factory.mktemp("lockouts"),
        settings={"num.partitions": 1, "connection.failed.authentication.delay.ms": 0},
        extra={
            "auth": {"password_provider": provider},
            "authorization": {"super_users": ["User:admin"], **engines},
        },
    )
    with made.patch(clock.patch, after_imports=True).unharmed():
        yield made


@pytest.fixture(scope="module")
def operator(broker):
    return Terminal(broker)


def status_of(broker, user, path="/v1/whoami"):
    return web_of(broker).as_user(user).get(path).status


def test_repeated_typo_costs_one_bind_by_all_ways_and_spellings(broker, slapd):
    right = slapd.add_user("Tom")
    typos = [Account(name, "a-mistyped-password") for name in ("tom", "TOM", "Tom", " tOm")]
    with ThreadPoolExecutor(len(typos)) as threads:
        assert set(threads.map(lambda typo: status_of(broker, typo), typos)) == {401}
    assert status_of(broker, typos[0], "/registry/subjects") == 401
    repetitions = broker.logged().count(REPEATED)
    settings = broker.connection(account=typos[1]).librdkafka(reconnect_backoff_max_ms=100)
    with closing(Producer(settings | {"enable.sparse.connections": False})):
        broker.until(lambda: broker.logged().count(REPEATED) >= repetitions + 4)
    assert (slapd.binds(dn_of("Tom")), slapd.is_locked("Tom")) == (1, False)
    assert status_of(broker, right) == 200


def test_repeated_typo_costs_two_binds_in_15_minutes(broker, slapd, clock):
    slapd.add_user("tim")
    for _ in range(16):
        assert status_of(broker, Account("tim", "a-mistyped-password")) == 401
        clock.advance(60)
    assert slapd.binds(dn_of("tim")) == 2


def test_right_password_works_within_a_minute_of_a_short_lock(broker, slapd, clock):
    lars = slapd.add_user("lars")
    for number in range(3):
        assert status_of(broker, Account("lars", f"guess-number-{number}")) == 401
    assert status_of(broker, lars) == 401
    slapd.unlock("lars")
    clock.advance(50)
    assert status_of(broker, lars) == 200


@pytest.mark.parametrize("remedy", ["clear", "wait"])
def test_right_password_that_was_retried_through_a_long_lock_is_held(broker, slapd, clock, operator, remedy):
    user = slapd.add_user(name := f"locked-{remedy}")
    for number in range(3):
        assert status_of(broker, Account(name, f"guess-number-{number}")) == 401
    for _ in range(2):
        assert status_of(broker, user) == 401
        clock.advance(60)
    slapd.unlock(name)
    assert status_of(broker, user) == 401
    if remedy == "clear":
        operator(f"auth clear-refusals {name}")
    else:
        clock.advance(15 * 60)
    assert status_of(broker, user) == 200


FIRST_BIND_OF_ANN_TIMES_OUT = """
from rivven.ldap.connection import Connection
from rivven.ldap.entries import TimedOut

def bind(self, dn, password, real=Connection.bind):
    if dn.startswith("uid=ann,"):
        Connection.bind = real
        raise TimedOut("no answer")
    return real(self, dn, password)

Connection.bind = bind
"""


def test_right_password_works_within_a_minute_of_a_slow_bind_after_a_start(slapd, clock, tmp_path):
    provider = {"name": "ldap", "settings": slapd.settings(), "timeout_secs": 60}
    broker = PlainLoginBroker(tmp_path, extra={"auth": {"password_provider": provider}})
    with broker.patch(clock.patch + FIRST_BIND_OF_ANN_TIMES_OUT, after_imports=True).unharmed():
        assert [status_of(broker, account("ann")) for _ in range(2)] == [503, 503]
        clock.advance(50)
        assert status_of(broker, account("ann")) == 200


def test_administrator_clears_the_refusals_after_unlocking_an_account(broker, slapd, operator):
    lucy = slapd.add_user("Lucy")
    for number in range(3):
        assert status_of(broker, Account("lucy", f"guess-number-{number}")) == 401
    assert (slapd.is_locked("Lucy"), status_of(broker, lucy)) == (True, 401)
    slapd.unlock("Lucy")
    Terminal(broker, slapd.add_user("colleague"))("auth clear-refusals lucy", code=Exit.DENIED)
    assert status_of(broker, lucy) == 401
    assert operator.json("auth clear-refusals user:LUCY") == {"cleared": 4, "nodes": [1], "silent_nodes": []}
    assert status_of(broker, lucy) == 200

    def audited():
        events = web_of(broker).get("/v1/audit/events?action=clear-refusals").json["items"]
        return [each for each in events if (each["result"], each["resource"]) == ("success", "user:LUCY")]

    [event] = broker.until(audited)
    assert event["details"]["cleared"] == 4


def test_sdk_clears_a_password_that_was_tried_before_it_was_set(broker, slapd):
    slapd.add_user("early")
    early = Account("early", "the-next-password")
    assert status_of(broker, early) == 401
    slapd.replace(dn_of("early"), userPassword=early.password)
    assert status_of(broker, early) == 401
    with admin_of(broker) as admin:
        assert admin.clear_refusals("early") == []
    assert status_of(broker, early) == 200


def test_user_who_is_enabled_again_logs_in_at_once(broker, slapd):
    dora = slapd.add_user("dora")
    slapd.disable("dora")
    assert status_of(broker, dora) == 401
    slapd.unlock("dora")
    assert status_of(broker, dora) == 200


def may_write(broker, user, topic):
    try:
        confluent.produce(broker.connection(account=user), topic, samples(1), enable_idempotence=False)
    except KafkaException as refusal:
        assert refusal.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
        return False
    return True


def first_card(broker, user):
    with closing(confluent.subscriber(broker.connection(account=user), fresh(), "cards")) as consumer:
        [record] = confluent.consume(consumer, 1)
    return json.loads(record.value)["card"]


@pytest.fixture(scope="module")
def members(broker, slapd, operator, tmp_path_factory):
    """For each kind of deny-only group, a member. All are in `everybody`, and so is the user `plain`."""
    users = {kind: slapd.add_user(f"in-{kind}") for kind in (*KINDS, "plain")}
    slapd.add_group("everybody", *(dn_of(user.user) for user in users.values()))
    slapd.set_foreign_group("foreign", dn_of("in-foreign"))
    slapd.add_group("hidden", dn_of("in-hidden"), folder=HIDDEN)
    slapd.add_group("local", dn_of("in-local"))
    operator("user create etl --generate --group local")
    operator("topic create open acl-allow acl-deny role-allow role-deny by-permit by-forbid cards")
    (rules := tmp_path_factory.mktemp("rules") / "mask.yaml").write_text(MASK)
    with Client(broker.connection()) as admin:
        admin.produced("cards", b'{"card": "4111"}')
    operator(f"rules create -f {rules}")
    operator("role create granted --permission topic:role-allow:produce")
    operator("role create denied --permission topic:open:describe")
    operator("acl create --principal role:denied --resource topic:role-deny --action produce --deny")
    for topic in ("open", "acl-deny", "role-deny", "by-forbid"):
        operator(f"acl create --principal group:everybody --resource topic:{topic} --action produce --allow")
    operator("role create readers --permission topic:cards:consume --permission group:*:consume")
    operator("role grant readers group:everybody")
    operator("role create unmasked --permission rule:cards:unmask")
    for kind in KINDS:
        operator(f"acl create --principal group:{kind} --resource topic:acl-allow --action produce --allow")
        operator(f"acl create --principal group:{kind} --resource topic:acl-deny --action produce --deny")
        for role in ("granted", "denied", "unmasked"):
            operator(f"role grant {role} group:{kind}")
    operator("role grant unmasked user:in-plain")
    return users


@pytest.mark.parametrize("kind", KINDS)
def test_deny_only_group_locks_nobody_out_grants_nothing_and_keeps_its_denials(broker, members, kind):
    assert may_write(broker, members[kind], "open")
    for topic in ("acl-allow", "role-allow", "by-permit", "acl-deny", "role-deny", "by-forbid"):
        assert not may_write(broker, members[kind], topic), topic
    assert first_card(broker, members[kind]) != "4111"


def test_colleague_outside_those_groups_is_not_denied(broker, members):
    assert all(may_write(broker, members["plain"], topic) for topic in ("acl-deny", "role-deny", "by-forbid"))
    assert first_card(broker, members["plain"]) == "4111"


@pytest.mark.parametrize("kind", KINDS)
def test_token_does_not_escape_the_denials_of_a_deny_only_group(broker, members, operator, kind):
    user = members[kind]
    operator(f"acl create --principal user:{user.user} --resource topic:acl-deny --action produce --allow")
    token = Terminal(broker, user).json("auth token create --name own --ttl 1h")["token"]
    assert not may_write(broker, Account("anybody", token), "acl-deny")


def has_ended(client):
    try:
        client.metadata()
    except Closed, OSError:
        return True
    return False


def test_running_client_gets_the_denials_of_a_hidden_group_that_its_user_joins(broker, slapd, members):
    user = slapd.add_user("joiner")
    slapd.set_member(f"cn=everybody,{GROUPS}", dn_of("joiner"))
    with Client(broker.connection(account=user)) as client:
        assert client.produce("acl-deny", batch(b"v")).error_code == 0
        slapd.set_member(f"cn=hidden,{HIDDEN}", dn_of("joiner"))
        broker.until(lambda: has_ended(client))
    assert not may_write(broker, user, "acl-deny")


def test_local_user_leaves_a_group_of_its_name_alone_and_a_local_group_warns(broker, slapd, operator):
    bill = slapd.add_user("bill")
    for group in ("billing", "admin"):
        slapd.add_group(group, dn_of("bill"))
    operator("topic create invoices")
    operator("acl create --principal group:billing --resource topic:invoices --action produce --allow")
    assert "external" not in operator("user create billing --generate").err
    assert "from the external group billing" in operator("user groups billing --add billing --dry-run").err
    assert may_write(broker, bill, "invoices")
    assert status_of(broker, bill, "/v1/users") == 403
    operator("user groups billing --add billing")
    assert not may_write(broker, bill, "invoices")
