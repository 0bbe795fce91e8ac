"""Users of Debian's slapd log in to the shipped broker with every kind of client."""

from __future__ import annotations

import json
import re
import shlex

import pytest
import yaml
from confluent_kafka import KafkaError, KafkaException

from rivven.testing.canary import leaks
from rivven_cli.exits import Exit
from rivven_client import sync
from rivven_client.failures import ClientFailed, FailureKind
from tests.architecture.source import ROOT
from tests.cli.in_process import Terminal, run_command
from tests.conformance.client import Client, batch
from tests.conformance.wire import Closed, Refused
from tests.console.pages import Console
from tests.interop import with_aiokafka as aio
from tests.interop import with_confluent as confluent
from tests.interop.samples import samples
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import GROUPS, SERVICE, Slapd, account, dn_of
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow

ANN, BOB = account("ann"), account("bob")
SHOUTING_ANN = Account("ANN", ANN.password)
POLICY = '@id("on-call") permit (principal in Group::"on-call", action, resource == Topic::"by-cedar");'
GUIDE = (ROOT / "docs/secure/ldap.md").read_text()
DENIED = KafkaError.TOPIC_AUTHORIZATION_FAILED


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        yield running


@pytest.fixture(scope="module")
def broker(slapd, tmp_path_factory):
    policies = tmp_path_factory.mktemp("policies")
    (policies / "on-call.cedar").write_text(POLICY)
    settings = slapd.settings(groups_by="memberOf")
    provider = {"name": "ldap", "settings": settings, "timeout_secs": 60, "recheck_secs": 3}
    engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}}
    made = PlainLoginBroker(
        tmp_path_factory.mktemp("ldap"),
        settings={"num.partitions": 1, "connection.failed.authentication.delay.ms": 0},
        extra={
            "auth": {"password_provider": provider},
            "authorization": {"super_users": ["User:admin"], **engines},
        },
    )
    with made.unharmed():
        operator = Terminal(made)
        for resource in ("topic:staff-*", "group:staff-*"):
            operator(f"acl create --principal group:staff --resource {resource} --action consume --allow")
        operator("acl create --principal group:staff --resource topic:staff-* --action produce --allow")
        yield made
    said = {str(file): file.read_bytes() for file in made.data.rglob("*") if file.is_file()}
    assert leaks([ANN.password, BOB.password, SERVICE.password], said | {"log": made.log.read_bytes()}) == []


@pytest.fixture
def admin(broker):
    with Client(broker.connection()) as client:
        yield client


def error_of_producing(broker, user, topic):
    with Client(broker.connection(account=user)) as client:
        return client.produce(topic, batch(b"v")).error_code


def refusal_of(broker, user):
    """The error code of a login, or 0."""
    try:
        with Client(broker.connection(account=user)):
            return 0
    except Refused as refusal:
        return refusal.code


def is_token_valid(broker, token):
    try:
        api_of(broker, token=token).get("/v1/whoami")
    except ClientFailed as failure:
        assert failure.kind is FailureKind.AUTHENTICATION
        return False
    return True


def is_ended(client):
    try:
        client.metadata()
    except Closed, OSError:
        return True
    return False


def token_of(broker, user):
    return Terminal(broker, user).json(f"auth token create --name of-{user.user} --ttl 1h")["token"]


def test_directory_user_logs_in_with_librdkafka(broker, admin):
    topic, sent = admin.create_topic("staff-librdkafka"), samples(3)
    assert confluent.produce(broker.connection(account=ANN), topic, sent) == [0, 1, 2]
    with pytest.raises(KafkaException):
        confluent.produce(broker.connection(account=BOB), topic, sent)
    assert refusal_of(broker, Account("ann", BOB.password)) == KafkaError.SASL_AUTHENTICATION_FAILED


async def test_directory_user_logs_in_with_aiokafka(broker, admin):
    topic = admin.create_topic("staff-aiokafka")
    assert await aio.produce(broker.connection(account=ANN), topic, samples(3)) == [0, 1, 2]


def test_directory_user_logs_in_with_java(broker, admin, java, tmp_path):
    topic, sent = admin.create_topic("staff-java"), [row.to_json() for row in samples(3)]
    ann, properties = broker.connection(account=ANN), tmp_path / "client.properties"
    assert java.run("produce", ann, properties, topic=topic, codec="none", records=sent) == {
        "offsets": [0, 1, 2]
    }


def test_directory_user_logs_in_with_the_sdk_and_the_command(broker, admin, tmp_path, monkeypatch):
    topic, ann = admin.create_topic("staff-sdk"), Terminal(broker, SHOUTING_ANN)
    with sync.Producer(**broker.connection(account=ANN).sdk()) as producer:
        producer.send(topic, b"from the SDK")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("ANNS_PASSWORD", ANN.password)
    where = f"--bootstrap-server {broker.connection().bootstrap} --ca {broker.pki.ca}"
    login = "--user ann --password-env ANNS_PASSWORD --set sasl.mechanism=PLAIN"
    run_command(shlex.split(f"profile create ann {where} {login}"))
    consume = f"--profile ann --timeout 60 consume {topic} --from-beginning --count 1"
    assert run_command(shlex.split(consume)).out == "from the SDK\n"
    known = ann.json("whoami")
    assert (known["principal"], known["groups"]) == ("User:ann", ["analysts", "staff"])
    Terminal(broker, Account("ann", BOB.password))("whoami", Exit.AUTHENTICATION)


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_directory_user_logs_in_to_the_console(broker, admin, tmp_path):
    admin.create_topic("staff-console")
    admin.create_topic("of-others")
    with Console(tmp_path / "chromium", broker.pki.certificate) as console:
        console.open(f"{broker.admin_url()}/console")
        console.sees("Log in")
        console.log_in(ANN)
        console.go("topics")
        console.sees("staff-console")
        assert "of-others" not in console.text()


def test_directory_groups_work_in_acls_roles_and_cedar_and_no_spelling_escapes_a_deny(broker, admin):
    operator = Terminal(broker)
    operator("role create operating --permission topic:by-role:produce --grant group:operators")
    operator("acl create --principal user:ann --resource topic:staff-closed --action produce --deny")
    topics = [admin.create_topic(name) for name in ("staff-open", "staff-closed", "by-role", "by-cedar")]
    assert [error_of_producing(broker, SHOUTING_ANN, topic) for topic in topics] == [
        0,
        DENIED,
        DENIED,
        DENIED,
    ]
    assert [error_of_producing(broker, BOB, topic) for topic in topics] == [DENIED, DENIED, 0, 0]


def test_authority_of_the_directory_is_listed_among_what_expires(broker):
    assert "auth.password_provider.settings.ca_path" in json.dumps(api_of(broker).get("/v1/expiries"))


def test_directorys_admin_is_not_ours_and_gets_no_local_password(broker, slapd):
    assert refusal_of(broker, slapd.add_user("admin")) == KafkaError.SASL_AUTHENTICATION_FAILED
    assert refusal_of(broker, broker.admin) == 0
    assert slapd.binds(dn_of("admin")) == 0


def test_whoever_is_disabled_deleted_or_moved_loses_sessions_groups_and_tokens(broker, slapd, admin):
    changes, topic = ["disable", "delete", "move_away"], admin.create_topic("staff-leavers")
    users = [slapd.add_user(name) for name in (*changes, "regrouped")]
    slapd.add_group("leavers", *(dn_of(user.user) for user in users))
    slapd.replace(f"cn=staff,{GROUPS}", member=[f"cn=analysts,{GROUPS}", f"cn=leavers,{GROUPS}"])
    for user in users:
        assert error_of_producing(broker, user, topic) == 0
        token = token_of(broker, user)
        with Client(broker.connection(account=user)) as session:
            assert is_token_valid(broker, token) and not is_ended(session)
            if user.user in changes:
                getattr(slapd, user.user)(user.user)
            else:
                slapd.replace(f"cn=leavers,{GROUPS}", member=dn_of("disable"))
            broker.until(lambda: is_ended(session))
        if user.user in changes:
            broker.until(lambda: not is_token_valid(broker, token))  # noqa: B023
            assert refusal_of(broker, user) == KafkaError.SASL_AUTHENTICATION_FAILED
        else:
            assert error_of_producing(broker, user, topic) == DENIED


def test_outage_of_the_directory_is_no_wrong_password_and_revokes_nothing(broker, slapd):
    token, newcomer = token_of(broker, BOB), slapd.add_user("newcomer")
    failed = 'rivven_password_provider_calls_total{call="lookup",outcome="unavailable"}'
    with Client(broker.connection(account=BOB)) as session:
        slapd.stop()
        try:
            before = broker.metric(failed, required=False)
            assert refusal_of(broker, newcomer) == KafkaError.REQUEST_TIMED_OUT
            assert refusal_of(broker, broker.admin) == 0
            broker.until(lambda: broker.metric(failed, required=False) > before)
        finally:
            slapd.start()
        assert refusal_of(broker, newcomer) == 0
        assert is_token_valid(broker, token) and not is_ended(session)


def test_guide_configuration_and_trial_print_what_the_guide_shows(slapd, tmp_path):
    def adapted(text):
        text = text.replace("ldaps://ldap.example.com", slapd.ldaps).replace(
            "ann.password", f"{tmp_path}/ann"
        )
        text = text.replace("/etc/rivven/ldap-ca.pem", str(slapd.pki.ca))
        text = text.replace("/etc/rivven/ldap-password", str(slapd.password_file))
        return text.replace("/etc/rivven/rivven.yaml", str(tmp_path / "rivven.yaml"))

    config = yaml.safe_load(adapted(re.findall(r"(?s)```yaml\n(.*?)```", GUIDE)[0]))
    config["auth"]["password_provider"]["timeout_secs"] = 60
    config["auth"]["password_provider"]["settings"]["server_timeout_secs"] = 60
    config["authorization"] = {"super_users": ["User:bob"]}
    config["server"] = {"tls": {"cert_path": str(slapd.pki.certificate), "key_path": str(slapd.pki.key)}}
    config["listeners"] = [{"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_ssl"}]
    (tmp_path / "rivven.yaml").write_text(json.dumps(config | {"data_dir": str(tmp_path / "data")}))
    (tmp_path / "ann").write_text(ANN.password)
    run_command(["config", "check", str(tmp_path / "rivven.yaml")])
    line, shown = re.findall(r"(?s)\$ rivven (auth try-login .*?)\n(.*?)```", adapted(GUIDE))[0]
    words = shlex.split(line)
    assert run_command(words).out == shown

    def trial(name, code, *more):
        return run_command([*words[:2], name, *words[3:5], *more], code)

    assert json.loads(trial("ann", Exit.OK, "--look-up", "-o", "json").out)["groups"] == ["analysts", "staff"]
    assert "super user" in trial("BOB", Exit.AUTHENTICATION, "--look-up").err
    for local in ("bob", "BOB", "ann@acme"):
        assert trial(local, Exit.AUTHENTICATION, *words[5:]).out == ""
    (tmp_path / "ann").write_text("rvn_a_token_by_mistake")
    assert "not asked" in trial("ann", Exit.AUTHENTICATION, *words[5:]).err
    (tmp_path / "ann").write_text("another password")
    assert "refused the password" in trial("ann", Exit.AUTHENTICATION, *words[5:]).err
    slapd.stop()
    try:
        trial("ann", Exit.UNREACHABLE, *words[5:])
    finally:
        slapd.start()
