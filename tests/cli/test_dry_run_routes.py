"""--dry-run changes nothing, needs no --yes, and ends as the command itself would."""

import json
import socket

import pytest

from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed
from tests.features.transforms.modules import import_module
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

EXTRA = {
    "tenants": {"issuer_networks": ["127.0.0.1/32"]},
    "storage": {"encryption": {"enabled": True}},
    "auth": {"scram": {"iterations": 4096}},
    "authorization": {"authorizers": ["acl", "rbac"]},
}
POLICY = "r stream.subscribe stream:acme/prod/t"


def typed(broker, line, account=None, code=0):
    done = rivven_as(broker, account, *line.split(), cwd=broker.directory)
    assert code is None or done.returncode == code, f"{line}: {done.stderr}"
    return done


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"delete.topic.grace.ms": 3_600_000}
    with PlainLoginBroker(
        tmp_path_factory.mktemp("dry"), settings=settings, extra=EXTRA
    ).unharmed() as started:
        (started.directory / "s.avsc").write_text('{"type": "record", "name": "S", "fields": []}')
        yield started


@pytest.fixture(scope="module")
def check_dry_run(broker):
    made = json.loads(typed(broker, "user create stranger --generate -o json").stdout)

    def check(setup, line, look, account=None):
        for step in filter(None, setup.split(";")):
            typed(broker, step, account)
        dry, before = line.replace(" --yes", "") + " --dry-run", typed(broker, look, account).stdout
        assert typed(broker, dry, account).stdout.startswith("would ")
        typed(broker, dry, Account("stranger", made["password"]), Exit.DENIED)
        assert typed(broker, look, account).stdout == before
        typed(broker, line, account)
        assert typed(broker, look, account, None).stdout != before
        assert typed(broker, dry, account, None).returncode == typed(broker, line, account, None).returncode

    return check


@pytest.fixture
def issuer():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"https://127.0.0.1:{unused.getsockname()[1]}"


@pytest.mark.nightly
def test_dry_run_deletes_neither_a_tenant_nor_a_schema_subject(check_dry_run):
    check_dry_run("tenant create gone", "tenant delete gone --yes", "tenant list")
    check_dry_run("schema create s s.avsc", "schema delete s --permanent --yes", "schema list")


def test_route_without_dry_run_support_changes_nothing_when_asked_for_a_dry_run(broker):
    with pytest.raises(ClientFailed, match="has no dry run"):
        api_of(broker).dry_run().post("/v1/tenants", {"name": "never"})
    assert "never" not in str(api_of(broker).get("/v1/tenants"))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("setup", "line", "look"),
    [
        ("tenant create a", "tenant erase a --yes", "tenant list"),
        ("tenant create b", "tenant suspend b", "tenant list"),
        ("tenant create c; namespace create c/n", "namespace delete c/n --yes", "namespace list c"),
        ("schema create v s.avsc", "schema delete v --version 1 --yes", "schema list"),
        ("topic create p; topic delete p --yes", "topic purge p --yes", "topic list --deleted"),
        ("topic create k; produce k v", "keys shred --topic k --yes", "topic list"),
        ("cache create c --ttl 1h", "cache delete c --yes", "cache list"),
        ("cache create d --ttl 1h; cache put d k v", "cache remove d k", "cache get d k"),
        ("role grant role:consumer user:u", "role revoke consumer user:u", "role describe consumer"),
        (
            "quota alter --user u request_percentage=5",
            "quota delete --user u request_percentage",
            "quota list",
        ),
        ("bridge allow b --topics t", "bridge revoke b --yes", "bridge consents"),
    ],
)
def test_dry_run_of_operator_commands_changes_nothing_and_exits_like_the_real_run(
    check_dry_run, setup, line, look
):
    check_dry_run(setup, line, look)


@pytest.mark.nightly
def test_dry_run_of_tenant_commands_changes_nothing_and_exits_like_the_real_run(
    broker, check_dry_run, issuer
):
    acme = make_tenant(broker, "acme", ("prod", "dev"))
    prod, dev = acme.account(), acme.account("dev")
    grant = f"rbac create {POLICY}; rbac grant r user:u"
    check_dry_run(grant, "rbac revoke role:r user:u", "rbac list --groupings", prod)
    check_dry_run("", f"rbac delete {POLICY}", "rbac list", prod)
    typed(broker, "topic create t", prod)
    typed(broker, "topic export t --to acme/dev", prod)
    check_dry_run("topic import acme/prod/t", "topic unimport t", "topic imports", dev)
    check_dry_run("", "topic unexport t --to acme/dev", "topic exports", prod)
    trust = f"tenant issuer create acme {issuer} --audience a"
    check_dry_run(trust, f"tenant issuer delete acme {issuer} --yes", "tenant issuer list acme", prod)
    first = acme.api().post("/v1/tenants/acme/rotate-key")["generation"]
    typed(broker, "tenant rotate-key acme --now --dry-run", prod)
    assert acme.api().post("/v1/tenants/acme/rotate-key")["generation"] == first + 1
    assert "add --yes" in typed(broker, "tenant suspend acme").stderr


@pytest.mark.nightly
def test_dry_run_leaves_modules_transforms_sources_and_credentials_unchanged(broker, check_dry_run):
    api = api_of(broker)
    with admin_of(broker) as admin:
        for name in ("m", "n"):
            import_module(admin, b"\0asm\1\0\0\0", name)
    typed(broker, "topic create i o")
    typed(broker, "transform create m --input-topic i --output-topic o")
    typed(broker, "wasm delete m --version 1 --dry-run", code=Exit.EXISTS)
    check_dry_run("", "transform delete m --yes", "transform list")
    check_dry_run("", "wasm delete m --version 1", "wasm list")
    check_dry_run("", "wasm revoke n", "wasm list --revoked")
    check_dry_run("", f"wasm distrust {next(api.listing('/v1/wasm/vendors'))['key_id']}", "wasm vendors")
    made = json.loads(typed(broker, "revocation create --serial 0a --issuer CN=X -o json").stdout)
    check_dry_run("", f"revocation delete {made['id']} --yes", "revocation list")
    api.post("/v1/sources/s/reports", {"runner": "r", "state": "stopped"})
    typed(broker, "source delete s --dry-run")
    typed(broker, "source delete s")
    typed(broker, "user demote admin --dry-run")
    assert api.get("/v1/users/admin")["super_user"]


@pytest.mark.nightly
@pytest.mark.cluster
def test_every_cluster_node_answers_a_dry_run_request(tmp_path):
    with ShippedCluster(tmp_path, extra=EXTRA) as cluster:
        make_tenant(cluster[1], "acme")
        cluster.create_topic(name="t")
        for node in cluster.nodes.values():
            cluster.until(lambda node=node: "acme" in typed(node, "tenant list").stdout)
            typed(node, "tenant erase acme --dry-run")
            typed(node, "keys shred --topic t --dry-run")
        assert api_of(cluster[1]).get("/v1/tenants/acme")["state"] == "active"
        typed(cluster[1], "produce t v")
