"""Commands know slapd's users as they know local ones, and one rule handles those who leave."""

from __future__ import annotations

from contextlib import contextmanager

import pytest
from confluent_kafka import KafkaException

from tests.cli.in_process import Terminal, run_command
from tests.cluster.processes import Machine
from tests.conformance.web import web_of
from tests.features.data_rules.masks import mask, ok
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    restore,
    wait_for_backup,
)
from tests.interop import with_confluent as confluent
from tests.interop.samples import samples
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.earlier import NINTH_RELEASE, RELEASED, program_of
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import GROUPS, Slapd, account, dn_of
from tests.shipped.trail import events

pytestmark = pytest.mark.slow

SETTINGS = {"num.partitions": 1, "connection.failed.authentication.delay.ms": 0}
EXPLAIN = "authz explain --action produce --resource topic:orders --principal"


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        yield running


def auth(slapd, grace, recheck=1, **settings):
    provider = {"name": "ldap", "settings": slapd.settings(**settings), "timeout_secs": 60}
    return {"auth": {"password_provider": provider | {"recheck_secs": recheck}, "removal_grace_secs": grace}}


def started(folder, extra):
    with PlainLoginBroker(folder, settings=SETTINGS, extra=extra).unharmed() as made:
        Terminal(made)("topic create orders")
        yield made


@pytest.fixture(scope="module")
def broker(slapd, tmp_path_factory):
    """It rechecks nobody and ends nothing while the tests run, so only commands cause look-ups."""
    yield from started(tmp_path_factory.mktemp("patient"), auth(slapd, 3600, recheck=86_400))


@pytest.fixture
def hasty(slapd, tmp_path):
    yield from started(tmp_path, auth(slapd, 1))


def produces(broker, who):
    try:
        return bool(confluent.produce(broker.connection(account=who), "orders", samples(1)))
    except KafkaException:
        return False


def token_for(node, name, maker=None):
    web = web_of(node) if maker is None else web_of(node).as_user(maker)
    made = web.post("/v1/tokens", {"name": "job", "owner": f"User:{name}"})
    assert made.status == 201, made.text
    return made.json


def as_account(token):
    return Account("token", token["token"])


def status_with(node, token):
    return web_of(node).with_token(token["token"]).get("/v1/users").status


def state_of(node, token):
    return web_of(node).get(f"/v1/tokens/{token['info']['id']}").json["state"]


def test_denial_that_misses_the_directorys_spelling_gets_a_warning(broker, slapd):
    slapd.add_user("JSmith")
    slapd.add_group("Contractors", dn_of("JSmith"))

    def warning(principal):
        return Terminal(broker)(
            f"acl create --deny --principal {principal} --resource topic:pay --action '*'"
        ).err

    assert "user:JSmith" in warning("user:jsmith")
    assert "group:Contractors" in warning("group:contractors")
    assert "DN" in warning(f"group:cn=Contractors,{GROUPS}")
    assert "user:nobody" in warning("user:nobody")
    assert "warning" not in warning("user:JSmith") + warning("group:Contractors")
    assert broker.logs("did you mean user:JSmith"), "Kafka's clients get their warning in the log"
    assert slapd.binds(dn_of("JSmith")) == 0


def test_member_of_a_role_with_a_denial_and_a_forbid_are_checked_at_the_directory(slapd, tmp_path):
    slapd.add_user("MMajor")
    policies = tmp_path / "policies"
    policies.mkdir()
    (policies / "banned.cedar").write_text(
        '@id("wrong") forbid (principal == User::"mmajor", action, resource);\n'
        '@id("right") forbid (principal == User::"MMajor", action, resource);\n'
    )
    engines = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(policies)}}
    extra = auth(slapd, 3600) | {"authorization": engines | {"super_users": ["User:admin"]}}
    with PlainLoginBroker(tmp_path, settings=SETTINGS, extra=extra).unharmed() as broker:
        operator = Terminal(broker)
        warnings = {each["id"]: each["warnings"] for each in web_of(broker).get("/v1/policies").json["items"]}
        assert warnings == {"right": [], "wrong": ["user:mmajor is not known; did you mean user:MMajor?"]}
        operator("acl create --deny --principal role:readonly --resource topic:pay --action '*'")
        assert "did you mean user:MMajor" in operator("role grant readonly user:mmajor").err
        assert "warning" not in operator("role grant readonly user:ann").err
        assert "warning" not in operator("role grant producer user:not-hired-yet").err


@contextmanager
def emptied_users_file(slapd, folder, group, grace):
    """Yields a broker whose users file has lost a group of administrators, and its namesake's member."""
    heir = slapd.add_user(f"heir-of-{group}")
    slapd.add_group(group, dn_of(f"heir-of-{group}"))
    password, users = folder / "keeper.password", folder / "users.yaml"
    password.write_text("a long Password, 4 the keeper")
    password.chmod(0o600)
    users.write_text(f"users: {{keeper: {{password_file: {password}, groups: [{group}]}}}}")
    extra = {"auth": auth(slapd, grace)["auth"] | {"users_file": str(users)}}
    with PlainLoginBroker(folder, settings=SETTINGS, extra=extra).unharmed() as broker:
        Terminal(broker)(f"role grant admin group:{group}")
        users.write_text("users: {}")
        broker.until(lambda: "holds 0 users" in broker.logged())
        yield broker, heir


def test_half_written_users_file_gives_the_directorys_group_nothing_also_after_a_restart(slapd, tmp_path):
    with emptied_users_file(slapd, tmp_path, "keepers", grace=3600) as (broker, heir):
        assert web_of(broker).as_user(heir).get("/v1/users").status == 403
        broker.stop()
        broker.start()
        assert web_of(broker).as_user(heir).get("/v1/users").status == 403


def test_group_that_has_left_the_users_file_for_good_is_the_directorys_and_the_log_says_so(slapd, tmp_path):
    with emptied_users_file(slapd, tmp_path, "stewards", grace=1) as (broker, heir):
        broker.until(lambda: web_of(broker).as_user(heir).get("/v1/users").status == 200)
        assert broker.logs("no local user is left in stewards")


def test_deleting_a_groups_last_local_member_warns_that_the_directorys_group_inherits(broker):
    operator = Terminal(broker)
    for name in ("first", "last"):
        assert (
            web_of(broker).post("/v1/users", {"name": name, "groups": ["wardens", "unnamed"]}).status == 201
        )
    operator("role grant consumer group:wardens")
    assert "no local user" not in operator("user delete first --yes").err
    said = operator("user delete last --yes").err
    assert "no local user is left in wardens" in said and "unnamed" not in said
    assert broker.logs("no local user is left in wardens")


def test_explain_describe_and_revocations_know_a_users_groups(broker, slapd):
    boss, operator = slapd.add_user("Boss"), Terminal(broker)
    slapd.add_group("heads", dn_of("Boss"))
    operator("role grant producer group:heads user:Boss")
    assert "group:heads" in operator("role revoke producer user:Boss").err
    described = operator.json("authz describe user:boss")
    assert (described["principal"], described["groups"]) == ("user:Boss", ["heads"])
    assert described["roles"] == ["producer"]
    assert operator(f"{EXPLAIN} user:boss").out.startswith("ALLOWED: user:Boss")
    assert slapd.binds(dn_of("Boss")) == 0
    assert produces(broker, boss)
    slapd.replace(f"cn=heads,{GROUPS}", member=dn_of("bob"))
    assert operator(f"{EXPLAIN} user:boss").out.startswith("DENIED")
    assert not produces(broker, boss)


def test_group_with_a_local_name_shows_only_its_denials(broker, slapd):
    twin, operator = slapd.add_user("twin"), Terminal(broker)
    slapd.add_group("locals", dn_of("twin"))
    assert web_of(broker).post("/v1/users", {"name": "local", "groups": ["locals"]}).status == 201
    operator("role grant producer group:locals")
    operator("acl create --deny --principal group:locals --resource topic:wages --action produce")
    described = operator.json("authz describe user:twin")
    assert (described["groups"], described["deny_only_groups"]) == ([], ["locals"])
    assert {each["effect"] for each in described["effects"]} == {"deny"}
    assert not operator.json(f"{EXPLAIN} user:twin")["allowed"]
    assert not produces(broker, twin)


def test_no_command_says_denied_while_the_groups_cannot_be_known(broker, slapd):
    operator = Terminal(broker)
    operator("role grant readonly user:ann group:staff")
    slapd.stop()
    try:
        explained = operator(f"{EXPLAIN} user:ann")
        assert explained.out.startswith("UNKNOWN") and "warning" in explained.err
        assert operator.json("authz describe user:ann")["groups_unknown"]
        assert "unknown" in operator("role revoke readonly user:ann").err
        denial = "acl create --deny --principal user:ann --resource topic:orders --action produce"
        assert "not checked" in operator(denial).err
        assert operator(f"{EXPLAIN} user:ann").out.startswith("DENIED"), "no group overrides that"
    finally:
        slapd.start()


def test_only_who_may_inspect_a_user_causes_a_lookup(broker, slapd):
    web = web_of(broker).as_user(slapd.add_user("nosy"))
    question = "principal=user:sought"
    for path in ("authz/permissions?", "authz/explain?action=produce&resource=topic:orders&"):
        assert web.get(f"/v1/{path}{question}").status == 403
    assert web.get("/v1/known-names?denied=User:sought").status == 403
    assert web.post("/v1/tokens", {"name": "job", "owner": "User:sought"}).status == 403
    assert "sought" not in slapd.log.read_text()
    assert web_of(broker).get(f"/v1/authz/permissions?{question}").status == 200
    assert "sought" in slapd.log.read_text()


def test_token_gets_the_denials_of_its_owners_groups_at_once_and_is_said_to_lack_their_grants(broker, slapd):
    operator = Terminal(broker)
    for name, group in ("Temp", "temps"), ("packer", "packers"):
        slapd.add_user(name)
        slapd.add_group(group, dn_of(name))
    operator("role grant producer user:Temp group:packers")
    operator("acl create --deny --principal group:temps --resource topic:orders --action produce")
    assert not produces(broker, as_account(token_for(broker, "Temp")))
    assert not produces(broker, as_account(token_for(broker, "packer")))
    create = "auth token create --name job --scope topic:orders:produce --owner"
    assert "packers" in operator(f"{create} user:packer").err
    assert "user:Temp" in operator(f"{create} user:temp").err


def test_slip_suspends_tokens_and_roles_and_destroys_none_also_across_an_outage(slapd, tmp_path):
    sam = slapd.add_user("sam", title="user")
    extra = auth(slapd, 3600, user_filter="(title=user)")
    with PlainLoginBroker(tmp_path, settings=SETTINGS, extra=extra).unharmed() as broker:
        Terminal(broker)("topic create orders")
        Terminal(broker)("role grant admin user:sam")
        token = token_for(broker, "sam", sam)
        slapd.replace(dn_of("sam"), title="mistyped")
        broker.until(lambda: status_with(broker, token) == 401)
        assert " refused " in Terminal(broker)("auth token list").out
        broker.stop()
        slapd.stop()
        try:
            broker.start()
            assert (status_with(broker, token), state_of(broker, token)) == (401, "active")
        finally:
            slapd.start()
        slapd.replace(dn_of("sam"), title="user")
        broker.until(lambda: status_with(broker, token) == 200)
        assert produces(broker, as_account(token))


def outlast_grace_period(node, slapd, name, **attributes):
    """Disables a new user, and waits until its token is revoked."""
    slapd.add_user(name, **attributes)
    token = token_for(node, name)
    slapd.disable(name)
    node.until(lambda: state_of(node, token) == "revoked")


def test_user_who_is_missing_for_longer_than_the_grace_period_gets_everything_back(slapd, tmp_path):
    una = slapd.add_user("una", title="member")
    extra = auth(slapd, 1, user_filter="(title=member)")
    with PlainLoginBroker(tmp_path, settings=SETTINGS, extra=extra).unharmed() as broker:
        Terminal(broker)("role grant admin user:una")
        token = token_for(broker, "una", una)
        slapd.replace(dn_of("una"), title="renamed")
        broker.until(lambda: status_with(broker, token) == 401)
        outlast_grace_period(broker, slapd, "vic", title="member")
        slapd.replace(dn_of("una"), title="member")
        broker.until(lambda: status_with(broker, token) == 200)


@pytest.mark.cluster
def test_standby_with_other_ids_suspends_also_on_restarted_and_new_nodes_and_ends_nothing(tmp_path):
    with Slapd(tmp_path / "primary") as primary, Slapd(tmp_path / "standby", primary.pki) as standby:
        extra = auth(primary, 1, urls=[primary.ldaps, standby.ldaps])
        with ShippedCluster(tmp_path / "cluster", settings=SETTINGS, extra=extra) as cluster:

            def statuses():
                return {status_with(cluster[key], token) for key in cluster.running}

            cluster[3].stop()
            Terminal(cluster[1])("role grant admin user:ann")
            token = token_for(cluster[1], "ann")
            Terminal(cluster[2])("authz describe user:ann")
            primary.stop()
            cluster.until(lambda: statuses() == {401})
            outlast_grace_period(cluster[1], standby, "wes")
            cluster.add(4)
            for key in (3, 4):
                cluster.start(key)
                assert status_with(cluster[key], token) == 401
                assert web_of(cluster[key]).as_user(account("ann")).get("/v1/users").status == 403
            primary.start()
            standby.stop()
            cluster.until(lambda: statuses() == {200})


def test_returning_entry_gets_nothing_that_its_namesake_was_granted(tmp_path):
    with Slapd(tmp_path / "primary") as primary, Slapd(tmp_path / "standby", primary.pki) as standby:
        extra = auth(primary, 1, urls=[primary.ldaps, standby.ldaps])
        with PlainLoginBroker(tmp_path / "node", settings=SETTINGS, extra=extra).unharmed() as broker:
            own = token_for(broker, "ann")
            primary.stop()
            broker.until(lambda: status_with(broker, own) == 401)
            Terminal(broker)("role grant admin user:ann")
            of_namesake = token_for(broker, "ann")
            assert status_with(broker, of_namesake) == 200
            primary.start()
            standby.stop()
            broker.until(lambda: status_with(broker, own) != 401)
            assert (status_with(broker, own), status_with(broker, of_namesake)) == (403, 401)


ASKS_OFTEN = """
from rivven.identity.providers import suspension_sharing
suspension_sharing.INTERVAL_WITHOUT_PROVIDER_SECS = 0.3
"""


@pytest.mark.cluster
def test_node_without_the_provider_follows_suspensions_and_returns_and_prevents_no_end(slapd, tmp_path):
    extra = auth(slapd, 1, user_filter="(!(title=away))")
    cluster = ShippedCluster(tmp_path, settings=SETTINGS, extra=lambda key: {} if key == 3 else extra)
    without = cluster[3].patch(ASKS_OFTEN, after_imports=True)
    with cluster:
        slapd.add_user("zoe")
        Terminal(cluster[1])("role grant admin user:zoe")
        token = token_for(cluster[1], "zoe")
        for title, status in ("here", 200), ("away", 401), ("back", 200):
            slapd.replace(dn_of("zoe"), title=title)
            for node in cluster.nodes.values():
                cluster.until(lambda node=node, status=status: status_with(node, token) == status)
        without.stop()
        slapd.replace(dn_of("zoe"), title="away")
        cluster.until(lambda: all(status_with(cluster[key], token) == 401 for key in cluster.running))
        without.start()
        assert status_with(without, token) == 401
        slapd.replace(dn_of("zoe"), title="back")
        cluster.until(lambda: status_with(without, token) == 200)
        slapd.replace(dn_of("zoe"), title="away")
        cluster.until(lambda: status_with(without, token) == 401)
        slapd.disable("zoe")
        slapd.replace(dn_of("zoe"), title="back")
        cluster.until(lambda: state_of(without, token) == "revoked")


@pytest.mark.cluster
def test_bare_majority_starts_and_learns_the_suspensions(slapd, tmp_path):
    with ShippedCluster(tmp_path, settings=SETTINGS, extra=auth(slapd, 1)) as cluster:
        cluster[3].stop()
        slapd.add_user("yan")
        Terminal(cluster[1])("role grant admin user:yan")
        token = token_for(cluster[1], "yan")
        slapd.delete("yan")
        cluster.until(lambda: status_with(cluster[1], token) == 401)
        for key in (2, 1):
            cluster[key].stop()
        namesake = slapd.add_user("yan")
        cluster.start(3, 1)
        assert status_with(cluster[3], token) == 401
        assert web_of(cluster[3]).as_user(namesake).get("/v1/users").status == 403


@pytest.mark.cluster
def test_machine_with_two_processes_and_a_directory_restarts(slapd, tmp_path):
    machine = Machine(PlainLoginBroker(tmp_path, settings=SETTINGS, extra=auth(slapd, 1)))
    with machine.with_count(2) as broker:
        assert broker.stop() == 0
        broker.start()
        assert len(machine.pids()) == 2
        assert web_of(broker).as_user(account("ann")).get("/v1/whoami").status == 200


def broker_with_backup(slapd, folder):
    run_command(["remote", "init-folder", str(folder / "volume"), "--same-disk"])
    remote = {"folder": str(folder / "volume"), "backup": True, "backup_interval": 1}
    extra = auth(slapd, 1, user_filter="(!(title=away))") | backed_up(remote)
    return PlainLoginBroker(folder / "node", settings=SETTINGS | FEW_PARTITIONS, extra=extra)


def test_restore_gives_namesakes_nothing_and_a_returning_user_everything(slapd, tmp_path):
    with broker_with_backup(slapd, tmp_path) as broker:
        tokens = {}
        for name in ("left-before", "left-after", "returns"):
            slapd.add_user(name)
            Terminal(broker)(f"role grant admin user:{name}")
            tokens[name] = token_for(broker, name)
        wait_for_backup(broker)
        slapd.delete("left-before")
        slapd.replace(dn_of("returns"), title="away")
        broker.until(lambda: [status_with(broker, each) for each in tokens.values()] == [401, 200, 401])
        wait_for_backup(broker)
        assert broker.stop() == 0
        done = restore(broker, "--keyring", lose_disks(broker, tmp_path / "keyring"))
        assert done.returncode == 0, done.stderr
        assert b"left-before" not in (broker.data / "file-names.json").read_bytes()

        slapd.delete("left-after")
        namesakes = [slapd.add_user(name) for name in ("left-before", "left-after")]
        slapd.stop()
        try:
            broker.start()
            assert status_with(broker, tokens["left-before"]) == 401
        finally:
            slapd.start()
        broker.until(lambda: status_with(broker, tokens["left-after"]) == 401)
        for namesake in namesakes:
            assert web_of(broker).as_user(namesake).get("/v1/users").status == 403
            assert status_with(broker, tokens[namesake.user]) == 401
        outlast_grace_period(broker, slapd, "xia")
        slapd.replace(dn_of("returns"), title="back")
        broker.until(lambda: status_with(broker, tokens["returns"]) == 200)


@pytest.mark.parametrize("commit", [RELEASED, pytest.param(NINTH_RELEASE, marks=pytest.mark.nightly)])
def test_release_opens_a_backup_with_the_directorys_users(slapd, tmp_path, commit):
    with broker_with_backup(slapd, tmp_path) as broker:
        token_for(broker, "ann")
        wait_for_backup(broker)
        arguments = ["cluster", "restore", "--dry-run", "--force", "--config", broker.config_path]
        done = execute([program_of(commit, tmp_path), *arguments], timeout=120)
        assert done.returncode == 0, done.stderr


def test_leaver_loses_tokens_and_roles_for_good_but_a_services_token_goes_on(hasty, slapd):
    pat, operator = slapd.add_user("pat"), Terminal(hasty)
    assert web_of(hasty).post("/v1/users", {"name": "billing"}).status == 201
    operator("role grant admin user:pat user:billing user:not-hired-yet")
    own, of_service = token_for(hasty, "pat", pat), token_for(hasty, "billing", pat)
    slapd.disable("pat")
    [event] = hasty.until(lambda: [each for each in events(hasty) if each["action"] == "left-directory"])
    assert event["details"] == {"revoked": [own["info"]["id"]], "memberships": ["user:pat of admin"]}
    assert produces(hasty, as_account(of_service))
    slapd.delete("pat")
    assert not produces(hasty, slapd.add_user("pat"))
    assert state_of(hasty, own) == "revoked"
    assert produces(hasty, slapd.add_user("not-hired-yet"))


def test_user_who_returns_after_the_grace_period_has_lost_its_grants_but_not_its_denials(hasty, slapd):
    ray, operator = slapd.add_user("ray"), Terminal(hasty)
    slapd.add_group("writers", dn_of("ray"))
    operator("role create restricted --permission topic:notices:consume")
    operator("acl create --deny --principal role:restricted --resource topic:orders --action produce")
    operator("role grant producer group:writers")
    operator("role grant readonly user:ray")
    operator("role grant restricted user:ray")
    assert not produces(hasty, ray)
    slapd.disable("ray")
    [event] = hasty.until(lambda: [each for each in events(hasty) if each["action"] == "left-directory"])
    assert event["details"]["memberships"] == ["user:ray of readonly"]
    assert web_of(hasty).post("/v1/tokens", {"name": "job", "owner": "User:ray"}).status == 422
    hasty.stop()
    slapd.unlock("ray")
    hasty.start()
    assert operator.json("authz describe user:ray")["roles"] == ["producer", "restricted"]
    assert not produces(hasty, ray)


def test_dry_run_of_data_rules_knows_the_readers_groups_or_says_that_it_cannot(broker, slapd):
    slapd.add_user("Fay")
    slapd.add_group("finance", dn_of("Fay"))
    Terminal(broker)("role create clear --permission topic:cards:consume --permission rule:cards:unmask")
    Terminal(broker)("role grant clear group:finance")
    asked = {"topic": "cards", "rules": [mask("cards")], "as": "user:fay", "records": [{"value": "{}"}]}
    tried = ok(web_of(broker).post("/v1/rules/test", asked))
    assert tried["masked_by"] == [] and "may not read" not in str(tried["notes"])
    slapd.stop()
    try:
        notes = str(ok(web_of(broker).post("/v1/rules/test", asked))["notes"])
    finally:
        slapd.start()
    assert "unknown" in notes and "may not read" not in notes


def test_namesake_of_a_user_who_left_before_the_first_recheck_gets_nothing(broker, slapd):
    slapd.add_user("dan")
    Terminal(broker)("role grant admin user:dan")
    slapd.delete("dan")
    assert not produces(broker, slapd.add_user("dan"))


def test_namesake_who_arrives_within_the_grace_period_gets_nothing(broker, slapd):
    kim, operator = slapd.add_user("kim"), Terminal(broker)
    operator("role grant admin user:kim")
    token = token_for(broker, "kim", kim)
    slapd.delete("kim")
    described = operator.json("authz describe user:kim")
    assert (described["refused_by_provider"], described["roles"]) == (True, [])
    assert not produces(broker, slapd.add_user("kim"))
    assert status_with(broker, token) == 401
    operator("role grant admin user:kim")
    assert produces(broker, kim)


@pytest.mark.cluster
def test_one_nodes_mistyped_filter_ends_nothing_and_a_real_leaver_ends_on_all(slapd, tmp_path):
    def extra(node):
        return auth(slapd, 1, user_filter="(!(uid=lou))" if node == 3 else None)

    for name in ("lou", "max"):
        slapd.add_user(name)
    with ShippedCluster(tmp_path, extra=extra) as cluster:
        Terminal(cluster[1])("role grant admin user:lou user:max")
        lou, leaver = token_for(cluster[1], "lou"), token_for(cluster[1], "max")
        cluster.until(lambda: "user:lou has left" in cluster[3].logged())
        slapd.disable("max")
        cluster.until(lambda: state_of(cluster[1], leaver) == "revoked")
        assert [status_with(cluster[key], lou) for key in (1, 2, 3)] == [200, 200, 401]
