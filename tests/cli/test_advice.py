"""A refusal's advice cures it, an allowed command leaves no denial, and errors are in our words."""

import json
import re
import shutil
import subprocess

import pytest

from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client import sync
from tests.conformance.client import fresh
from tests.shipped import trail
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

HOSTILE = "a b'; echo $HOME \\ \"*"


def nightly(*lines):
    return [pytest.param(line, marks=pytest.mark.nightly) for line in lines]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("advice")).unharmed() as broker:
        yield broker


@pytest.fixture
def rivven(broker, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.avsc").write_text('"string"')

    def printed(*words, by=None, code=0, settings=""):
        file = broker.connection(account=by).librdkafka_file(tmp_path / "client.properties")
        file.write_text(f"{file.read_text()}\nadmin.url={broker.admin_url()}\n{settings}\n")
        ended = run(["--command-config", str(file), "--timeout", "90", *words])
        said = capsys.readouterr()
        assert ended == code, said
        return said.out if "json" in words and not code else said.out + said.err

    return printed


@pytest.fixture
def topic(rivven):
    name = fresh("t")
    rivven("topic", "create", name, "-p", "1")
    rivven("produce", name, "one")
    return name


def offered(refusal):
    """The words that a shell would pass to each command of the hint."""
    [line] = re.findall(r"grants that with `(.*?)`; ", refusal)
    script = 'rivven() { printf "%s\\t" "$@"; echo; }; ' + line
    calls = subprocess.check_output(["sh", "-c", script], text=True).splitlines()
    return [call.split("\t")[:-1] for call in calls]


def denials(broker, rivven, user):
    """The user's denials so far. A last one is provoked, which shows that the trail has all before it."""
    rivven("topic", "create", "last", by=user, code=Exit.DENIED)

    def own(event):
        return user.user.partition("@")[0] in str(event["principal"]) and event["result"] == "denied"

    trail.wait_for(broker, lambda event: own(event) and event["resource"].endswith("last"))
    found = [(event["action"], event["resource"]) for event in trail.events(broker) if own(event)]
    return [each for each in found if not each[1].endswith("last")]


def prepared(rivven, line, topic):
    if line.startswith(("group", "top ")):
        rivven("group", "reset-offsets", topic, "--topic", topic, "--to-earliest", "--yes")
    if line.startswith("schema"):
        rivven("schema", "create", f"{topic}-value", "s.avsc")
    return [word.format(t=topic, odd=HOSTILE, sql=f'FROM "{topic}"') for word in line.split()]


@pytest.mark.parametrize(
    "line",
    [
        "produce {t} two",
        "consume {t} --group {odd} --from-beginning -n 1",
        "topic create {t}a {t}b",
        "role list",
        *nightly(
            "topic describe {t}",
            "topic alter {t} --set retention.ms=9d",
            "topic add-partitions {t} 2",
            "topic trim {t} --all --yes",
            "topic delete {t} --yes",
            "group describe {t}",
            "group alter {t} --set share.auto.offset.reset=earliest",
            "group reset-offsets {t} --topic {t} --to-latest --yes",
            "group delete {t} --yes",
            "acl list",
            "acl add --principal user:x --resource topic:{t} --action consume --allow",
            "user list",
            "user create {t} --generate",
            "schema describe {t}-value",
            "schema create {t}-key s.avsc",
            "query {sql}",
            "cluster status",
            "transaction list",
            "quota list",
        ),
    ],
)
def test_command_suggested_by_a_denial_grants_the_missing_permission(broker, rivven, topic, line):
    user, words = user_with(broker, {"topic:other": ["list"]}), prepared(rivven, line, topic)
    for command in offered(rivven(*words, by=user, code=Exit.DENIED)):
        rivven(*command)
    rivven(*words, by=user)


def test_denial_advice_offers_only_missing_permissions_that_would_help(broker, rivven, topic):
    user = user_with(broker, {f"topic:{topic}": ["consume"]})
    [grant] = offered(rivven("consume", topic, "--group", "g", by=user, code=Exit.DENIED))
    assert "group:g" in grant
    rivven(
        *f"acl create --principal user:{user.user} --resource topic:{topic} --action delete --deny".split()
    )
    delete = "topic", "delete", topic, "--yes"
    said = rivven(*delete, by=user, code=Exit.DENIED)
    assert "no grant overrides" in said and "acl create" not in said
    assert "denied by acl" in said and f"DENY DELETE on TOPIC {topic!r}" in said
    without_the_api = rivven(*delete, by=user, code=Exit.DENIED, settings="admin.url=")
    assert f"--action delete --resource topic:{topic}" in without_the_api


def test_cli_in_a_tenant_explains_operator_logins_and_logs_no_needless_denial(broker, rivven):
    alice = make_tenant(broker, "acme", admin="alice-of-acme").account()
    for command in ("topic", "role"):
        said = rivven("--tenant", "acme", command, "list", code=Exit.AUTHENTICATION)
        assert "an operator's login does not act inside a tenant" in said
    rivven("tenant", "describe", "acme")
    made = json.loads(rivven("user", "create", "bob", "--generate", "-o", "json", by=alice))
    bob = Account("bob@acme/prod", made["password"])
    for command in offered(rivven("topic", "create", "own", by=bob, code=Exit.DENIED)):
        rivven(*command, by=alice)
    rivven("topic", "create", "own", by=bob)
    rivven("transaction", "list", by=alice)
    rivven("topic", "create", "last", by=bob, code=Exit.DENIED)
    trail.wait_for(
        broker, lambda event: "bob" in str(event["principal"]) and "last" in str(event["resource"])
    )
    assert not [
        e for e in trail.events(broker) if e["result"] == "denied" and "alice-of" in str(e["principal"])
    ]


@pytest.mark.parametrize(
    "case",
    [
        "consume/consume: group describe {t}",
        "delete/list: topic delete {t} --dry-run",
        *nightly(
            "produce/list: produce {t} two",
            "consume/consume: consume {t} --group {t} --from-beginning --exit-at-end",
            "list/list: topic list",
            "delete/list: topic delete {t} --yes",
            "delete/list: topic trim {t} --all --dry-run",
            "ALTER/list: topic add-partitions {t} 2 --dry-run",
            "list/list: group list",
            "list/delete: group delete {t} --dry-run",
            "produce/alter: group alter {t} --set errors.deadletterqueue.topic.name={t}",
            "consume/consume: group reset-offsets {t} --topic {t} --to-latest --yes",
            "list/list: top --count 1",
            "list/list: schema list",
            "produce/list: schema check {t}-value s.avsc",
            "list/list: cluster describe",
            "list/list: auth token list",
            "list/list: doctor",
            "produce,consume/list: doctor --topic {t}",
        ),
    ],
)
def test_allowed_cli_command_logs_no_denial(broker, rivven, topic, case):
    on_topic, on_group, line = re.split("/|: ", case)
    user = user_with(broker, {f"topic:{topic}": on_topic.split(","), f"group:{topic}": [on_group]})
    rivven(*prepared(rivven, line, topic), by=user)
    assert denials(broker, rivven, user) == []


@pytest.mark.nightly
@pytest.mark.parametrize("place", ["root", "tenant", "namespace"])
def test_export_command_logs_no_denial(broker, rivven, place):
    user = user_with(broker, {"*": ["describe", "list"]})
    if place != "root":
        tenant, name = make_tenant(broker, place), fresh("reader")
        made = json.loads(rivven("user", "create", name, "--generate", "-o", "json", by=tenant.account()))
        where = ("--tenant", place) if place == "tenant" else ()
        rivven(*where, "role", "grant", "readonly", f"user:{name}", by=tenant.account())
        user = Account(f"{name}@{place}/prod", made["password"])
    rivven("export", by=user)
    assert denials(broker, rivven, user) == []


def test_apply_command_run_by_a_namespace_user_causes_no_authorization_denial(broker, rivven, tmp_path):
    alice, name = make_tenant(broker, "applier").account(), fresh("applier")
    made = json.loads(rivven("user", "create", name, "--generate", "-o", "json", by=alice))
    rivven("role", "grant", "admin", f"user:{name}", by=alice)
    (tmp_path / "topics.yaml").write_text("topics: [{name: orders}]")
    rivven("apply", "-f", "topics.yaml", by=(user := Account(f"{name}@applier/prod", made["password"])))
    rivven("role", "revoke", "admin", f"user:{name}", by=alice)
    assert denials(broker, rivven, user) == []


def consumer(broker, user, topic):
    return sync.Consumer(topic, unreachable_after_s=90, **broker.connection(account=user).sdk())


def test_consume_without_a_group_logs_no_denial(broker, rivven, topic):
    user = user_with(broker, {f"topic:{topic}": ["consume"]})
    with consumer(broker, user, topic) as records:
        assert next(iter(records)).value == b"one"
    assert denials(broker, rivven, user) == []


def test_consume_commands_without_a_group_share_no_offsets(broker, rivven, topic):
    for _ in range(2):
        with consumer(broker, broker.admin, topic) as records:
            next(iter(records))
            records.commit()
    assert rivven("group", "list").count("rivven-client-") == 2


@pytest.mark.skipif(not shutil.which("kcat"), reason="kcat is not installed")
def test_non_utf8_header_name_does_not_stop_cli_readers(broker, rivven, topic, tmp_path):
    settings = broker.connection().librdkafka_file(tmp_path / "kcat.properties")
    subprocess.run(["kcat", "-F", settings, "-Pt", topic, "-H", b"\xff=1"], input=b"two\n", check=True)
    said = rivven("consume", topic, "--from-beginning", "--exit-at-end", "--headers")
    assert "\ttwo\n" in said and "offset 1" in said and "not UTF-8" in said
    with consumer(broker, broker.admin, topic) as records:
        odd = next(record for record in records if record.offset == 1)
        for _ in range(100):  # Python optimises a call that it has made often.
            with pytest.raises(ValueError, match="not UTF-8"):
                _ = odd.headers


def test_compatibility_check_does_not_report_a_mistyped_subject_as_compatible(broker, rivven):
    with admin_of(broker) as admin:
        admin.register_schema("orders-value", '"int"')
    check = "schema", "check", "ordres-value", "s.avsc"
    said = rivven(*check)
    assert "compatible" not in said and "did you mean orders-value?" in said
    assert '"subject_exists": false' in rivven(*check, "-o", "json")
    rivven(*check, "--must-exist", code=Exit.NOT_FOUND)


@pytest.mark.nightly
def test_cli_errors_contain_no_raw_librdkafka_or_openssl_text(broker, rivven, topic):
    nobody, listed = user_with(broker, {"topic:other": ["list"]}), ("topic", "list")
    https = broker.admin_url().removeprefix("https://")
    errors = [
        rivven("produce", topic, "x", "-p", "7", code=Exit.NOT_FOUND),
        rivven("produce", topic, "x", by=user_with(broker, {"topic:*": ["consume"]}), code=Exit.DENIED),
        rivven("group", "reset-offsets", "g", "--to-latest", "-y", by=nobody, code=Exit.DENIED),
        rivven(*listed, settings="sasl.password=wrong", code=Exit.AUTHENTICATION),
        rivven(*listed, settings="ssl.ca.location=.", code=Exit.AUTHENTICATION),
        rivven(*listed, settings="ssl.ca.location=s.avsc", code=Exit.REFUSED),
        rivven(*listed, settings="socket.timeout.ms=1", code=Exit.REFUSED),
        rivven(*listed, settings="security.protocol=SASL_PLAINTEXT", code=Exit.UNREACHABLE),
        rivven(*listed, "--bootstrap-server", https, code=Exit.UNREACHABLE),
        rivven("role", "list", settings="ssl.ca.location=s.avsc", code=Exit.AUTHENTICATION),
        rivven("role", "list", "--admin-url", f"http://{https}", code=Exit.UNREACHABLE),
        rivven("authz", "explain", "--action", "x" * 5000, "--resource", "cluster", code=Exit.REFUSED),
    ]
    foreign = r"Local:|Broker:|KafkaError|in state|/bootstrap|worker|routines|\.c:|Errno|property|should|POLL"
    assert [error for error in errors if re.search(foreign + "|PID", error)] == []
