"""Users and roles that are removed, by file or by command: what ends, what stays, and who is told."""

import json
from contextlib import closing

import pytest

from rivven_cli.exits import Exit
from rivven_client.admin.security import put_user
from rivven_client.connection import Connection
from rivven_client.profile import find_profile
from tests.cli.in_process import Terminal
from tests.conformance.client import Client, fresh
from tests.conformance.scram import scram_hash
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account

pytestmark = pytest.mark.slow

OLD, NEW = "The old pass-word 1", "The new pass-word 2"


class FileSite:
    """A broker with a users file and a roles file. Each edit waits until the broker has taken it."""

    def __init__(self, folder, grace, policies=""):
        self.folder = folder
        self.write("users", users={})
        self.write("roles", roles={})
        (folder / "policies").mkdir()
        (folder / "policies" / "all.cedar").write_text(policies)
        engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(folder / "policies")}}
        extra = {
            "auth": {"users_file": str(folder / "users"), "removal_grace_secs": grace},
            "authorization": {"rbac": {"file": str(folder / "roles")}, **(engines if policies else {})},
        }
        settings = {"connection.failed.authentication.delay.ms": 0}
        self.broker = ShippedBroker(folder, settings=settings, extra=extra)
        self.rivven = Terminal(self.broker)

    def write(self, file, **content):
        (self.folder / "next").write_text(json.dumps(content) + f"\n# {fresh()}\n")
        (self.folder / "next").rename(self.folder / file)

    def users(self, **entries):
        self.write("users", users={**entries, (mark := fresh()): {}})
        self.broker.until(lambda: self.web.get(f"/v1/users/{mark}").status == 200)

    def roles(self, bindings=None, **topics):
        mark = fresh()
        topics[mark] = mark
        roles = {
            name: {"permissions": [{"resource": f"topic:{topic}", "actions": ["consume"]}]}
            for name, topic in topics.items()
        }
        self.write("roles", roles=roles, bindings=bindings or {})
        self.broker.until(lambda: self.web.get(f"/v1/roles/{mark}").status == 200)

    @property
    def web(self):
        return web_of(self.broker)

    def in_file(self, password):
        path = self.folder / fresh()
        path.touch(0o600)
        path.write_text(password)
        return {"password_file": str(path)}

    def furnish(self, name):
        """Gives a user a role that lists users, and returns a new token."""
        self.rivven(f"role grant readonly user:{name}")
        return self.web.post("/v1/tokens", {"name": "job", "owner": f"User:{name}"}).json

    def with_token(self, token):
        return self.web.with_token(token["token"]).get("/v1/users").status

    def with_password(self, name, password):
        return self.web.as_user(Account(name, password)).get("/v1/users").status

    def state(self, token):
        return self.web.get(f"/v1/tokens/{token['info']['id']}").json["state"]

    def members(self, role):
        """Those that are not suspended."""
        described = self.rivven.json(f"role describe {role}")
        return [each for each in described["members"] if each not in described.get("suspended_members", ())]

    def put_by_kafka(self, name, password, *bits):
        file = self.broker.connection().librdkafka_file(self.folder / "kafka.properties")
        with closing(Connection(find_profile(command_config=file), 60)) as connection:
            put_user(connection, name, password, [f"SCRAM-SHA-{each}" for each in bits], 4096)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    made = FileSite(tmp_path_factory.mktemp("files"), grace=3600)
    with made.broker.unharmed():
        yield made


def test_returning_user_has_its_grants_and_a_namesake_has_none_also_across_restarts(site):
    site.users(ada=site.in_file(OLD), ben=site.in_file(OLD))
    ada, ben = site.furnish("ada"), site.furnish("ben")
    site.broker.stop()
    site.write("users", users=None)
    site.broker.start()
    assert (site.with_token(ada), site.state(ada)) == (401, "active")
    site.broker.stop()
    site.write("users", users={"ada": site.in_file(OLD), "ben": site.in_file(NEW)})
    site.broker.start()
    assert site.with_token(ada) == 200
    assert (site.with_token(ben), site.with_password("ben", NEW)) == (401, 403)
    assert site.broker.logs("user:ben is back")
    assert site.with_token(site.furnish("ben")) == 200
    assert site.with_token(ben) == 401


def test_grants_end_after_the_grace_period_except_those_of_a_namesake(tmp_path):
    site = FileSite(tmp_path, grace=1)
    with site.broker.unharmed():
        site.users(ada=site.in_file(OLD), ben=site.in_file(OLD))
        site.roles(clerk="files")
        site.rivven("role grant clerk group:office")
        ada, ben = site.furnish("ada"), site.furnish("ben")
        site.roles()
        site.users()
        site.users(ben=site.in_file(NEW))
        later = site.furnish("ben")
        site.broker.until(lambda: site.state(ada) == site.state(ben) == "revoked")
        site.users(ada=site.in_file(OLD), ben=site.in_file(NEW))
        site.roles(clerk="files")
        assert (site.with_password("ada", OLD), site.with_token(later)) == (403, 200)
        assert site.members("clerk") == []


def test_user_made_by_kafkas_api_inherits_only_acls_and_the_log_names_them(site):
    site.users(cem={"password_hash": scram_hash(OLD)})
    token = site.furnish("cem")
    site.rivven("acl create --allow --principal user:cem --resource topic:wages --action consume")
    site.users()
    site.put_by_kafka("cem", NEW, 256)
    assert (site.with_token(token), site.with_password("cem", NEW)) == (401, 403)
    site.broker.until(lambda: site.state(token) == "revoked")
    assert site.broker.logs("'wages' for User:cem")


def test_members_return_with_their_role_and_pass_to_no_namesake(site):
    site.roles(clerk="files")
    site.rivven("role grant clerk user:dora user:emil")
    site.rivven("acl create --allow --principal role:clerk --resource topic:stamps --action consume")
    site.roles()
    site.roles(clerk="wages")
    assert site.members("clerk") == []
    site.roles(clerk="files")
    assert site.members("clerk") == ["user:dora", "user:emil"]
    site.roles()
    assert "stamps" in site.rivven("role create clerk --permission topic:files:consume --grant user:emil").err
    assert site.members("clerk") == ["user:emil"]
    assert "stamps" in site.rivven("role delete clerk --yes").err


def test_revoking_a_role_names_each_other_source_and_no_unrelated_one(site):
    site.roles({"packer": {"groups": ["hall"]}}, packer="parcels", wide="par*", apart="letters")
    site.users(finn={"roles": ["packer", "wide", "apart"], "groups": ["hall"]})
    site.rivven("acl create --allow --principal group:hall --resource topic:parcels --action consume")
    site.rivven("acl create --allow --principal user:finn --resource topic:parcels --action produce")
    site.rivven("role grant packer user:finn user:gus")
    assert site.rivven("role revoke packer user:gus --dry-run").err == ""
    assert site.rivven.json("role revoke packer user:gus") == {"revoked": ["user:gus"]}
    remaining = site.rivven.json("role revoke packer user:finn")["remaining"]
    for line, source in zip(remaining, ("group:hall", "users file", "Group:hall", "wide"), strict=True):
        assert source in line
    refusal = site.rivven("role revoke packer user:finn", Exit.EXISTS).err
    assert "users file" in refusal
    assert "another name" not in refusal


def test_narrowing_a_role_names_other_sources_of_what_was_removed(site):
    site.rivven("role create both --permission topic:a:consume --permission topic:b:produce --grant user:hal")
    site.rivven("role grant consumer user:hal")
    site.rivven("role grant producer user:hal")
    [line] = site.rivven.json("role create both --replace --permission topic:a:consume")["remaining"]
    assert "producer" in line


@pytest.mark.parametrize(
    ("command", "remains"),
    [
        ("passwd {} --generate", "API token"),
        ("create {} --replace --generate", "API token"),
        ("groups {} --remove night", "role readonly"),
        ("delete {} --yes", "ledger"),
        ("disable {}", None),
    ],
)
def test_user_command_reports_the_ended_session_and_what_remains(site, command, remains):
    name = fresh()
    password = site.web.post("/v1/users", {"name": name, "groups": ["night"]}).json["password"]
    site.furnish(name)
    site.rivven(f"acl create --allow --principal user:{name} --resource topic:ledger --action consume")
    with Client(site.broker.connection(account=Account(name, password))) as client:
        open_before = site.rivven.column(f"session list --principal {name}", "id")
        told = site.rivven.json(f"user {command.format(name)}")
        assert client.is_closed()
    assert told["sessions_ended"] == open_before != []
    assert "unchecked" not in told
    if remains:
        assert remains in str(told["remaining"])
    else:
        assert "remaining" not in told


def test_new_password_for_one_mechanism_removes_the_other(site):
    site.put_by_kafka("ida", OLD, 256, 512)
    token = site.furnish("ida")
    assert site.with_password("ida", OLD) == 200
    new = site.rivven.json("user passwd ida --generate --mechanism SCRAM-SHA-512")["password"]
    assert list(site.rivven.json("user describe ida")["mechanisms"]) == ["SCRAM-SHA-512"]
    assert (site.with_password("ida", OLD), site.with_password("ida", new)) == (401, 200)
    assert site.with_token(token) == 200


def test_kafkas_api_keeps_both_mechanisms_and_basic_takes_the_newest_password(site):
    site.put_by_kafka("jon", OLD, 256, 512)
    site.furnish("jon")
    site.put_by_kafka("jon", NEW, 512)
    site.broker.restart()
    assert len(site.rivven.json("user describe jon")["mechanisms"]) == 2
    assert (site.with_password("jon", OLD), site.with_password("jon", NEW)) == (401, 200)
    site.put_by_kafka("jon", OLD, 256)
    assert (site.with_password("jon", OLD), site.with_password("jon", NEW)) == (200, 401)


def test_half_written_roles_file_lifts_no_denial_of_a_role(tmp_path):
    forbid = '@id("no") forbid(principal in Role::"temp", action, resource == Topic::"by-policy");'
    site = FileSite(tmp_path, grace=3600, policies=forbid)
    with site.broker.unharmed(), Client(site.broker.connection()) as admin:
        topics = [admin.create_topic(name) for name in ("by-acl", "by-policy", "by-nothing", "granted")]
        account = admin.create_user("kim")
        site.roles(temp="files")
        site.rivven("role grant temp user:kim")
        site.rivven("acl create --allow --principal user:kim --resource topic:by-* --action consume")
        site.rivven("acl create --allow --principal role:temp --resource topic:granted --action consume")
        site.rivven("acl create --deny --principal role:temp --resource topic:by-acl --action consume")
        with Client(site.broker.connection(account=account)) as kim:

            def readable():
                return [topic for topic in topics if not kim.fetch(topic, 0).error_code]

            assert readable() == ["by-nothing", "granted"]
            site.roles()
            assert readable() == ["by-nothing"]


def test_token_made_for_a_name_is_named_whenever_that_name_gains(site):
    def token_for(name):
        return site.web.post("/v1/tokens", {"name": "early", "owner": f"User:{name}"}).json["info"]["id"]

    tokens = {name: token_for(name) for name in ("lea", "max", "nia", "ole")}
    assert tokens["lea"] in site.rivven("user create lea --generate").err
    assert tokens["max"] in str(site.web.post("/v1/users", {"name": "max"}).json["rights"])
    site.put_by_kafka("nia", NEW, 256)
    site.users(ole={"roles": ["admin"]})
    for name in ("nia", "ole"):
        assert site.broker.logs(f"API token {tokens[name]} of user:{name}")
    warned = site.rivven("role grant admin user:lea").err
    assert tokens["lea"] in warned
    assert tokens["max"] not in warned


def test_doctor_names_a_token_with_unknown_groups_only_once_a_group_is_denied(site):
    def named():
        return token["id"] in str([each for each in site.rivven.json("doctor") if each["check"] == "tokens"])

    token = site.web.post("/v1/tokens", {"name": "job", "owner": "User:outsider"}).json["info"]
    assert not named()
    site.rivven("acl create --deny --principal group:guests --resource topic:safe --action consume")
    assert named()
