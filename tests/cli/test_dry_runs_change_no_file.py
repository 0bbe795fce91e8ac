"""Generated from the command tree: a command takes nothing away, or has a dry run that changes no file."""

import hashlib
import os
import re
import shlex

import click
import pytest

from rivven_cli.main import cli, run
from tests.conformance.client import Client
from tests.features.transforms.modules import import_module
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant


def walk(group, path=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not command.hidden and isinstance(command, click.Group):
            yield from walk(command, f"{path}{name} ")
        elif not command.hidden:
            yield f"{path}{name}", any("--dry-run" in each.opts for each in command.params)


HAS_DRY_RUN = dict(walk(cli))

READS = r".*\b(list|describe|status|check|verify|test|usage)"
TAKES_NOTHING_AWAY = {
    "": "produce consume query demo export completion version doctor top connect whoami",
    "server": "init reload reset-password",  # The password is already lost.
    "topic": "export exports import imports",
    "schema": "compatibility contexts create diff mode versions",
    "profile": "create use",
    "config": "defaults sample unit",
    "debug": "bundle",
    "debug log-level": "alter reset",
    "bench": "connections fetch latency produce",
    "log": "dump",
    "rules": "history scan",
    "cache": "create get put",
    "transform": "create logs",
    "wasm": "import key keygen sign trust vendors",
    "user": "create enable",
    "auth": "hash-password",
    "auth token": "create",
    "role": "create grant",
    "authz": "denials explain replay who-can",
    "policy": "schema",
    "tenant": "alter create initialize recover-admin resume",
    "tenant issuer": "create",
    "namespace": "alter create",
    "rbac": "create grant",
    "quota": "alter",
    "cluster": "dev join secret",
    "bridge": "allow alter consents export pause resume",
    "tls": "expiry init-ca inspect issue verify-config",
    "keys": "certificate certificates export-public-key init reencrypt rewrap rotate verify-certificate",
    "erase": "certificate export-public-key",
    "audit": "download export report search tail",
}

FILES = {
    "s.avsc": '"string"',
    "apply.yaml": "topics: [{name: applied}]",
    "rules.yaml": "rules: [{name: m, topics: [t], type: MaskField, config: {fields: [a]}}]",
    "more.yaml": "rules: [{name: n, topics: [t], type: MaskField, config: {fields: [b]}}]",
}
POLICY = "r stream.subscribe stream:acme/prod/t"
SETUP = f"""topic create t i o plain gone; produce plain v; topic delete gone --yes
consume plain --group g --from-beginning --exit-at-end; schema create s s.avsc; rules create -f rules.yaml
cache create c --ttl 1h; cache put c k v; transform create m --input-topic i --output-topic o
user create u --generate --group staff; auth token create --name k; role create r --permission topic:t:consume
role grant r user:u; acl create --principal user:u --resource topic:t --action consume --allow
quota alter --user u request_percentage=5; bridge allow b --topics t
topic create erasable --set erasure.enable=true --set cleanup.policy=compact; produce erasable v --key k
role create erasers --permission topic:erasable:erase --grant user:admin; erase erasable --key k --yes
profile create p --from client.properties
tls init-ca --cn CA --dir ca; tls issue --cn client --profile client --dir ca
@prod rbac create {POLICY}; @prod rbac grant r user:u; @prod topic create t
@prod topic export t --to acme/dev
@dev topic import acme/prod/t"""

CASES = {
    "topic add-partitions": "t 3",
    "topic alter": "t --set retention.ms=5",
    "topic create": "new",
    "topic delete": "plain",
    "topic purge": "gone",
    "topic restore": "gone",
    "topic trim": "plain --all",
    "topic unexport": "@prod t --to acme/dev",
    "topic unimport": "@dev t",
    "queue create": "jobs",
    "group alter": "g --set consumer.session.timeout.ms=50000",
    "group delete": "g",
    "group reset-offsets": "g --topic plain --to-earliest",
    "schema delete": "s",
    "profile delete": "p",
    "apply": "-f apply.yaml --name set",
    "rules apply": "-f more.yaml",
    "rules create": "-f more.yaml",
    "rules delete": "m",
    "rules rollback": "1",
    "cache delete": "c",
    "cache remove": "c k",
    "transaction delete": "--prefix x",
    "transform delete": "m",
    "wasm delete": "n --version 1",
    "wasm distrust": "{vendor}",
    "wasm revoke": "n",
    "source delete": "s",
    "user delete": "u",
    "user demote": "admin",
    "user disable": "u",
    "user groups": "u --remove staff",
    "user passwd": "u",
    "auth token revoke": "k",
    "auth token rotate": "k",
    "session delete": "--principal user:admin",
    "revocation create": "--serial 0b --issuer CN=X",
    "revocation delete": "{revocation}",
    "role delete": "r",
    "role revoke": "r user:u",
    "acl create": "--principal user:u --resource topic:t --action consume --deny",
    "acl delete": "--principal user:u",
    "tenant delete": "acme",
    "tenant erase": "acme",
    "tenant rotate-key": "@prod acme --now",
    "tenant suspend": "acme",
    "namespace delete": "acme/dev",
    "rbac delete": f"@prod {POLICY}",
    "rbac revoke": "@prod r user:u",
    "quota delete": "--user u request_percentage",
    "bridge revoke": "b",
    "keys shred": "--topic plain",
    "erase records": "erasable --key k",
    "erase cancel": "{order}",
    "tls crl": "--dir ca --revoke ca/client.crt",
}
"""The arguments with which each command would change something. `@prod` is a tenant's login."""

WITHOUT_A_TARGET = {
    "group redrive": "g --topic plain",
    "schema import": "--from {admin_url}/registry",
    "log repair": "{data}",
    "transaction abort": "x",
    "tenant issuer delete": "@prod acme https://127.0.0.1",
    "keys start-over": "--topic plain",
    "erase tombstones": "{order}",
    "bridge create": "x --from client.properties --topics t",
    "bridge delete": "x",
    "bridge promote": "x",
    **{f"cluster {verb}": "1" for verb in ("admit", "drain", "remove", "replace", "trust-clock")},
    **{f"cluster {verb}": "" for verb in ("elect", "rebalance", "upgrade")},
    **{f"cluster {verb}": "--config {config}" for verb in ("recover", "restore")},
    "cluster shrink": "--to 1",
}
"""These need a cluster, a source or damage to get far, so one healthy broker may refuse them."""


def test_every_destructive_command_has_a_dry_run_with_a_test_case():
    harmless = {
        f"{noun} {verb}".strip() for noun, verbs in TAKES_NOTHING_AWAY.items() for verb in verbs.split()
    }
    lacking = {path for path, has in HAS_DRY_RUN.items() if not has and not re.fullmatch(READS, path)}
    assert lacking == harmless
    assert {path for path, has in HAS_DRY_RUN.items() if has} == {*CASES, *WITHOUT_A_TARGET}


class Stage:
    """A broker with something for every command to take away, and the folder in which one types."""

    def __init__(self, broker):
        self.broker, acme = broker, make_tenant(broker, "acme", ("prod", "dev"))
        with Client(broker.connection()) as client:
            offsets = str(client.topic_id("__consumer_offsets"))
        trails = [each.name for each in broker.data.glob("partitions/*") if offsets not in each.name]
        self._restless = re.compile(
            "|".join([*trails, "audit", broker.log.name, "durable-ends", "log-checkpoint"])
        )
        logins = {"client": broker.connection(), "@prod": acme.connection(), "@dev": acme.connection("dev")}
        for name, connection in logins.items():
            connection.librdkafka_file(broker.directory / f"{name}.properties")
        for name, text in FILES.items():
            (broker.directory / name).write_text(text)
        with admin_of(broker) as admin:
            for name in ("m", "n"):
                import_module(admin, b"\0asm\1\0\0\0", name)
        api = api_of(broker)
        api.post("/v1/sources/s/reports", {"runner": "r", "state": "stopped"})
        revoked = {"kind": "certificate-serial", "value": "0a", "issuer": "CN=X"}
        self.names = {
            "vendor": next(api.listing("/v1/wasm/vendors"))["key_id"],
            "revocation": api.post("/v1/revocations", revoked)["id"],
            "admin_url": broker.admin_url(),
            "data": broker.data,
            "config": broker.config_path,
        }
        for line in re.split("[;\n]", SETUP):
            assert self.type(line) == 0, line
        self.names["order"] = api.get("/v1/erasures")["items"][0]["id"]

    def type(self, line):
        words = shlex.split(line.format_map(self.names))
        login = next((word for word in words if word.startswith("@")), "client")
        target = ["--command-config", f"{login}.properties", "--admin-url", self.broker.admin_url()]
        return run([*target, "--timeout", "60", *(word for word in words if word[0] != "@")])

    def files(self):
        """Digests of all files but the log and the trails, which hear of logins, and their checkpoints."""
        found = {}
        for folder, _, names in os.walk(self.broker.directory):
            for path in (self.broker.directory / folder / name for name in names):
                name = str(path.relative_to(self.broker.directory))
                if path.is_file() and not self._restless.search(name):
                    try:
                        found[name] = hashlib.sha256(path.read_bytes()).digest()
                    except FileNotFoundError:
                        continue
        return found

    def changed_by(self, line):
        """Returns the exit code, and the files that changed meanwhile."""
        before = self.files()
        code = self.type(line)
        after = self.files()
        return code, {name for name in before | after if before.get(name) != after.get(name)}


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    extra = {
        "storage": {"encryption": {"enabled": True}},
        "auth": {"scram": {"iterations": 4096}},
        "authorization": {"authorizers": ["acl", "rbac"]},
    }
    folder, settings = tmp_path_factory.mktemp("stage"), {"delete.topic.grace.ms": 3_600_000}
    with (
        ShippedBroker(folder, settings=settings, extra=extra).unharmed() as broker,
        Client(broker.connection()),  # It is the session that `session delete` would end.
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.chdir(folder)
        patch.setenv("XDG_CONFIG_HOME", str(folder / "home"))
        yield Stage(broker)


@pytest.mark.slow
@pytest.mark.parametrize("command", [*CASES, *WITHOUT_A_TARGET])
def test_a_dry_run_changes_no_file(stage, command):
    code, changed = stage.changed_by(f"{command} {(CASES | WITHOUT_A_TARGET)[command]} --dry-run")
    assert not changed
    assert code == 0 if command in CASES else code != 2, "a mistake in the case would prove nothing"


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", ["user create other --generate", "group reset-offsets g --topic plain --to-earliest --yes"]
)
def test_dry_run_file_check_detects_the_changes_of_a_real_run(stage, line):
    code, changed = stage.changed_by(line)
    assert code == 0 and changed
