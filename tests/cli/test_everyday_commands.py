"""The commands for topics, groups, transactions, users, rights and tenants, each with its effect.

The tests share one broker, and each uses names of its own.
"""

from pathlib import Path

import pytest
from confluent_kafka import KafkaException, Producer

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.features.bridges.sites import Site
from tests.features.tenants import clients
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("commands")) as running:
        yield running


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    """The operator's terminal, in an empty directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return Terminal(broker)


@pytest.fixture
def kafka(broker):
    return Site(broker)


def new_user(rivven, name):
    """Creates a user without rights, and returns that user's terminal."""
    return rivven.as_user(name, api_of(rivven.broker).post("/v1/users", {"name": name})["password"])


def filled_topic(kafka, name, values):
    kafka.create(name)
    assert not kafka.produce(name, values)


# Topics


def test_topic_create_goes_on_after_a_name_that_exists(rivven):
    rivven("topic create pears")
    made = rivven.json("topic create pears plums", Exit.EXISTS)
    assert made == [{"topic": "plums", "created": True}]
    assert {"pears", "plums"} <= set(rivven.column("topic list", "name"))


def test_topic_alter_changes_a_setting_only_without_dry_run(rivven):
    rivven("topic create tuned --set retention.ms=1h --set segment.bytes=1GiB")
    change = "topic alter tuned --set retention.ms=2h --unset segment.bytes"
    planned = rivven.json(f"{change} --dry-run")
    assert planned[0] == {"setting": "retention.ms", "before": "3600000", "after": "7200000"}
    assert "3600000" in rivven("topic describe tuned").out
    rivven(change)
    assert rivven.json("topic describe tuned")["settings"] == {"retention.ms": "7200000"}


def test_topic_add_partitions_raises_the_count_and_refuses_to_lower_it(rivven):
    rivven("topic create growing")
    assert rivven.json("topic add-partitions growing 3 --dry-run")["before"] == 1
    rivven("topic add-partitions growing 3")
    rivven("topic add-partitions growing 2", Exit.REFUSED)
    assert rivven.json("topic delete growing --dry-run")[0]["partitions"] == 3


def test_topic_trim_deletes_the_oldest_records_only_without_dry_run(rivven, kafka):
    filled_topic(kafka, "trimmed", "abc")
    assert rivven.json("topic trim trimmed --all --dry-run") == [{"partition": 0, "before": 0, "after": 3}]
    assert rivven.column("topic trim trimmed --before 1h --yes", "after") == [0]
    rivven("topic trim trimmed --offset 2 --partition 0 --yes")
    assert kafka.read("trimmed", 1) == [(2, "c")]


# Groups


@pytest.fixture(scope="module")
def five_records(broker):
    filled_topic(Site(broker), "five", "abcde")
    return "five"


@pytest.mark.parametrize(
    ("option", "offset"),
    [("--to-earliest", 0), ("--to-offset 4", 4), ("--shift-by -1", 1), ("--to-time 1h", 0)],
)
def test_group_reset_offsets_commits_the_chosen_position(rivven, kafka, five_records, option, offset):
    kafka.commit("rewound", five_records, 2)
    rivven(f"group reset-offsets rewound {option} --yes")
    assert kafka.committed("rewound") == {(five_records, 0): offset}


def test_group_with_a_member_is_described_with_its_lag_and_cannot_be_deleted(
    broker, rivven, kafka, five_records
):
    kafka.commit("busy", five_records, 2)
    with clients.subscribed(broker.connection(), "busy", five_records, "consumer") as consumer:
        assert clients.first(consumer) == (five_records, b"c")
        described = rivven.json("group describe busy")
        assert [member["partitions"] for member in described["members"]] == [["five-0"]]
        assert [offset["end"] for offset in described["offsets"]] == [5]
        rivven("group delete busy --yes", Exit.REFUSED)


def test_group_delete_removes_an_empty_group_only_without_dry_run(rivven, kafka, five_records):
    kafka.commit("retired", five_records, 1)
    assert rivven.json("group delete retired --dry-run") == [{"group": "retired", "offsets": 1}]
    assert "five 0 1 5 4 " in " ".join(rivven("group describe retired").out.split())
    rivven("group delete retired --yes")
    assert "retired" not in rivven.column("group list", "group")
    rivven("group reset-offsets retired --to-latest --yes", Exit.NOT_FOUND)


def test_share_group_made_by_reset_offsets_counts_the_later_records_as_waiting(rivven, five_records):
    rivven(f"group reset-offsets packers --share --topic {five_records} --to-offset 3 --yes")
    described = rivven.json("group describe packers")
    assert described["kind"] == "share"
    assert described["jobs"]["waiting"] == 2
    assert rivven.column("group reset-offsets packers --shift-by -2 --dry-run", "to") == [1]


def test_group_alter_warns_of_a_dead_letter_topic_that_does_not_exist(rivven):
    setting = "errors.deadletterqueue.topic.name"
    assert "dlq.absent" in rivven(f"group alter hopeful --set {setting}=dlq.absent").err
    assert rivven.json("group describe hopeful")["settings"] == {setting: "dlq.absent"}


# Transactions


def test_open_transaction_is_listed_and_its_abort_fences_the_producer(rivven, kafka):
    kafka.create("ledger")
    producer = Producer(kafka.settings(transactional_id="till-1"))
    producer.init_transactions(60)
    producer.list_topics("ledger", 60)
    producer.begin_transaction()
    producer.produce("ledger", b"tea")
    assert producer.flush(60) == 0
    assert rivven.column("transaction list", "id") == ["till-1"]
    assert "ledger-0" in rivven("transaction describe till-1").out
    rivven("transaction delete till-1 --dry-run", Exit.EXISTS)
    assert rivven.json("transaction delete --prefix till- --yes") == {"deleted": 0, "kept": 1}
    rivven("transaction abort till-1 --dry-run")

    rivven("transaction abort till-1 --yes")
    with pytest.raises(KafkaException):
        producer.commit_transaction(60)
    kafka.until(lambda: not rivven.json("transaction list"))
    rivven("transaction delete till-1 --yes")
    rivven("transaction describe till-1", Exit.NOT_FOUND)


# Users and tokens


def test_user_passwd_ends_the_old_password_and_user_delete_the_new_one(rivven):
    made = rivven.json("user create ann --generate --iterations 4096 --group staff")
    assert made["groups"] == ["staff"]
    rivven("user create ann --generate", Exit.EXISTS)
    rivven("user passwd ann --dry-run")
    old = rivven.as_user("ann", made["password"])
    old("whoami")

    new = rivven.as_user("ann", rivven.json("user passwd ann --generate --iterations 4096")["password"])
    old("whoami", Exit.AUTHENTICATION)
    rivven("user delete ann --dry-run")
    new("whoami")

    rivven("user delete ann --yes")
    new("whoami", Exit.AUTHENTICATION)
    assert "ann" not in rivven.column("user list", "user")


def test_disabled_user_cannot_log_in_until_enabled(rivven):
    bob = new_user(rivven, "bob")
    rivven("user disable bob --dry-run")
    bob("whoami")
    rivven("user disable bob")
    bob("whoami", Exit.AUTHENTICATION)
    rivven("user enable bob")
    bob("whoami")


def test_user_groups_changes_the_groups_only_without_dry_run(rivven):
    new_user(rivven, "cleo")
    rivven("user groups cleo --add day --add night")
    rivven("user groups cleo --remove day --dry-run")
    rivven("user groups cleo --remove night")
    assert rivven.json("user describe cleo")["groups"] == ["day"]


def test_token_gets_a_new_secret_by_rotation_and_is_not_listed_once_revoked(rivven):
    made = rivven.json("auth token create --name ci --ttl 1h --owner user:admin --scope topic:a:describe")
    rivven("auth token rotate ci --dry-run")
    rotated = rivven.json("auth token rotate ci --overlap 1m")
    assert rotated["id"] == made["id"]
    assert rotated["token"] != made["token"]
    rivven("auth token revoke ci --dry-run")
    assert made["id"] in rivven.column("auth token list", "id")
    rivven(f"auth token revoke {made['id']} --yes")
    assert made["id"] not in rivven.column("auth token list", "id")
    rivven("auth token rotate ci", Exit.NOT_FOUND)


def test_revocation_of_a_subject_names_the_option_that_is_missing(rivven):
    assert "--issued-before" in rivven("revocation create --subject eve --issuer idp", Exit.USAGE).err
    assert "--issuer" in rivven("revocation create --subject eve --issued-before now", Exit.USAGE).err
    assert "--subject" in rivven("revocation create --jti 1 --issued-before now", Exit.USAGE).err


def test_revocation_is_listed_until_it_is_deleted(rivven):
    create = "revocation create --subject eve --issuer idp --issued-before now --forget-after 90d"
    rivven(f"{create} --dry-run")
    assert rivven.json("revocation list") == []
    key = rivven.json(create)["id"]
    rivven(f"revocation delete {key} --dry-run")
    assert rivven.column("revocation list", "value") == ["eve"]
    rivven(f"revocation delete {key} --yes")
    assert rivven.json("revocation list") == []


# Rights


def test_acl_allows_its_prefix_until_it_is_deleted(rivven):
    dora, question = new_user(rivven, "dora"), "authz explain --action produce --resource topic:logs-1"
    acl = "--principal user:dora --resource topic:logs-* --action produce --allow"
    assert "write" in rivven.column(f"acl create {acl} --dry-run", "operation")
    assert not dora.json(question)["allowed"]

    rivven(f"acl create {acl}")
    rivven(f"acl delete {acl} --dry-run")
    assert dora.json(question)["allowed"]
    assert set(rivven.column("acl list --resource topic:logs-1 --all-matching", "pattern")) == {"prefixed"}

    rivven(f"acl delete {acl} --yes")
    assert not dora.json(question)["allowed"]


def test_role_gives_its_permissions_until_it_is_revoked(rivven):
    def readers():
        return rivven("authz who-can consume topic:parcels").out

    new_user(rivven, "emil")
    rivven("role create couriers --permission topic:letters:consume")
    rivven("role create couriers --permission topic:parcels:consume", Exit.EXISTS)
    rivven("role create couriers --permission topic:parcels:consume --replace")
    rivven("role grant couriers user:emil")
    rivven("role revoke couriers user:emil --dry-run")
    rivven("role delete couriers --dry-run")
    assert rivven.json("role describe couriers")["permissions"] == ["topic:parcels:consume"]
    assert "emil" in readers()
    assert "parcels" in rivven("authz describe user:emil").out

    rivven("role revoke couriers user:emil")
    assert "emil" not in readers()
    rivven("role delete couriers --yes")
    assert "couriers" not in rivven.column("role list", "name")


def test_command_that_authz_denials_advises_allows_the_refused_request(rivven):
    fay = new_user(rivven, "fay")
    fay("topic create fays", Exit.DENIED)
    advice = [line for line in rivven("authz denials fay").out.splitlines() if line.startswith("rivven ")]
    assert advice[0] in rivven("authz explain --principal user:fay --action CREATE --resource topic:fays").out
    rivven(advice[0].removeprefix("rivven "))
    fay("topic create fays")


def test_quota_is_listed_in_bytes_until_it_is_deleted(rivven):
    rivven("quota alter --user gus producer_byte_rate=1MiB")
    rivven("quota delete --user gus producer_byte_rate --dry-run")
    assert rivven.column("quota list", "value") == [1 << 20]
    rivven("quota delete --user gus producer_byte_rate")
    assert rivven.json("quota list") == []


# Tenants


def test_suspended_tenant_cannot_log_in_until_resumed(rivven):
    made = rivven.json("tenant create acme --admin alice --quota topics=5 --display-name Acme")
    alice = rivven.as_user("alice@acme/default", made["password"])
    rivven("tenant suspend acme --dry-run")
    alice("whoami")
    rivven("tenant suspend acme --yes")
    alice("whoami", Exit.AUTHENTICATION)
    rivven("tenant resume acme")
    alice("whoami")


def test_tenant_delete_removes_the_tenant_only_without_dry_run(rivven):
    rivven("tenant create brief")
    rivven("tenant delete brief --dry-run")
    assert "brief" in rivven.column("tenant list", "name")
    rivven("tenant delete brief --yes")
    rivven("tenant describe brief", Exit.NOT_FOUND)


def test_invitation_makes_the_first_administrator_only_once(rivven):
    Path("invitation").touch(0o600)
    Path("invitation").write_text(rivven.json("tenant create invited --invite")["invitation"])
    initialize = "tenant initialize invited --invitation-file invitation --admin ida"
    rivven.as_user("ida@invited", rivven.json(initialize)["password"])("whoami")
    rivven(initialize, Exit.AUTHENTICATION)


def test_recover_admin_replaces_the_password_of_a_tenants_administrator(broker, rivven):
    lost = make_tenant(broker, "lost", ())
    password = rivven.json("tenant recover-admin lost --admin alice --yes")["password"]
    rivven.as_user("alice@lost", password)("whoami")
    rivven.as_user("alice@lost", lost.password)("whoami", Exit.AUTHENTICATION)


def test_tenant_administrator_creates_changes_and_deletes_a_namespace(broker, rivven):
    alice = Terminal(broker, make_tenant(broker, "roomy", ()).account(None))
    alice("namespace create roomy/test --quota topics=2 --quota partitions=9")
    alice("namespace alter roomy/test --quota topics=3 --remove-quota partitions")
    alice("namespace delete roomy/test --dry-run")
    assert alice.json("namespace describe roomy/test")["quotas"] == {"topics": 3}
    alice("namespace delete roomy/test --yes")
    assert alice.column("namespace list", "name") == ["roomy/default"]


def test_rbac_policy_and_grouping_are_listed_until_they_are_removed(broker, rivven):
    alice = Terminal(broker, make_tenant(broker, "ruled").account())
    policy = "shipping stream.subscribe stream:ruled/prod/orders"
    alice(f"rbac create {policy}")
    alice("rbac grant shipping user:bob")
    alice("rbac revoke shipping user:bob --dry-run")
    alice(f"rbac delete {policy} --dry-run")
    assert "role:shipping" in alice.column("rbac list --groupings", "role")
    assert "role:shipping" in alice.column("rbac list", "subject")
    alice("rbac revoke shipping user:bob")
    alice(f"rbac delete {policy}")
    assert "role:shipping" not in alice.column("rbac list --groupings", "role")
    assert "role:shipping" not in alice.column("rbac list", "subject")


def test_import_becomes_unreadable_when_the_owner_withdraws_the_export(broker, rivven):
    owner = Terminal(broker, make_tenant(broker, "owner").account())
    reader = Terminal(broker, make_tenant(broker, "reader").account())
    owner("topic create prices")
    owner("topic export prices --to reader/prod")
    reader("topic import owner/prod/prices")
    owner("topic unexport prices --to reader/prod --dry-run")
    assert owner.column("topic exports", "to") == ["reader/prod"]
    assert reader.column("topic imports", "readable") == [True]

    owner("topic unexport prices --to reader/prod")
    reader("topic unimport prices --dry-run")
    assert reader.column("topic imports", "readable") == [False]
    reader("topic unimport prices")
    assert reader.json("topic imports") == []


# Command lines that are refused


@pytest.mark.parametrize(
    "line",
    [
        "topic alter any",
        "topic alter any --replication-factor 2 --set retention.ms=1h",
        "topic trim any --all --offset 1",
        "group alter any",
        "group reset-offsets any --to-earliest --to-latest",
        "transaction delete any --prefix an",
        "user groups any",
        "user create any --generate --password-file secret",
        "acl create --principal user:any --allow",
        "acl create --principal user:any --resource topic:any --action produce",
        "acl list --all-matching",
        "acl delete --yes",
        "role create any",
        "role create any --permission topic",
        "quota alter producer_byte_rate=1",
        "quota alter --user any producer_byte_rate",
        "revocation create --serial 01 --jti 1",
        "tenant alter any",
        "tenant alter any --network 10.0.0.0/8 --any-network",
        "tenant alter any --region west --any-region",
        "tenant alter any --quota topics=1 --remove-quota topics",
        "tenant create any --issuers absent.json",
        "namespace alter any/prod",
    ],
)
def test_command_with_missing_or_conflicting_options_is_a_usage_error(rivven, line):
    assert rivven(line, Exit.USAGE).out == ""
