"""`acl remove` takes what was meant and says what remains, and an ACL's host may be a range."""

import pytest
from confluent_kafka.admin import AdminClient

from rivven_client.failures import WrongArgument
from tests.cli.in_process import Terminal, quick_broker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def rivven(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("acls")) as broker:
        yield Terminal(broker)


@pytest.mark.parametrize(
    ("added", "removed"),
    [
        ("--resource * --action produce --action join", None),
        ("--resource * --action ClusterAction", None),
        ("--resource topic:kept --action consume --host 10.1.0.0/16", None),
        ("--resource topic:kept --action consume --host 2001:DB8:0::/32", "--host 2001:db8::/32"),
        ("--resource topic:kept* --action consume", "--pattern prefixed"),
        ("--resource group:kept --action join", "--action join"),
    ],
)
def test_acl_remove_takes_only_what_matches_all_words(rivven, added, removed):
    who = "--principal user:ida --deny"
    kept = rivven.json(f"acl add {who} --resource topic:kept --action consume --host 10.1.0.1")
    made = rivven.json(f"acl add {who} {added}")
    assert len(rivven.json(f"acl remove {who} {removed or added} --yes")) == len(made)
    assert rivven.json("acl list --principal user:ida") == kept


def test_acl_remove_says_when_it_matched_nothing(rivven):
    assert "no ACL matches" in rivven("acl remove --principal user:nobody --yes").err


def test_acl_remove_names_the_sources_that_still_allow(rivven):
    words = "--principal user:jon --action consume --allow"

    def warnings():
        rivven(f"acl add {words} --resource topic:pay*")
        return rivven(f"acl remove {words} --resource topic:pay* --yes").err

    assert not warnings()
    rivven(f"acl add {words} --resource topic:payroll --host 10.0.0.0/8")
    assert "topic:payroll from 10.0.0.0" in warnings()
    rivven("role grant consumer user:jon")
    assert "consumer" in warnings()
    rivven("acl add --principal role:readonly --action consume --allow --resource topic:pay")
    with admin_of(rivven.broker) as admin:
        (sentence,) = admin.remaining_rights(*admin.remove_rules(principal="Role:readonly"))
    assert "user:jon" in sentence


def test_sdk_does_not_remove_every_acl_for_the_type_unknown(rivven):
    rivven("acl add --principal user:lea --action consume --deny --resource topic:pay")
    with admin_of(rivven.broker) as admin:
        assert admin.rules(resource_type="unknown") == []
        with pytest.raises(WrongArgument, match="unknown"):
            admin.remove_rules(resource_type="unknown")
        assert admin.rules(principal="User:lea")


def test_address_ranges_allow_and_deny_a_client_and_are_exported(rivven, tmp_path):
    password = rivven.json("user create kim --generate")["password"]
    client = AdminClient(rivven.broker.connection(account=Account("kim", password)).librdkafka())
    rivven("topic create ranged")
    words = "--principal user:kim --resource topic:ranged --action list"
    for change, allowed in [
        ("add --allow --host ::/0", False),
        ("add --allow --host 127.0.0.0/8", True),
        ("add --deny --host 127.0.0.2/31", True),
        ("add --deny --host 127.0.0.0/31", False),
        ("remove --host 127.0.0.0/31 --yes", True),
    ]:
        rivven(f"acl {change} {words}")
        assert ("ranged" in client.list_topics(timeout=60).topics) == allowed, change
    holders = "authz who-can list topic:ranged --from-address"
    assert "user:kim" in rivven(f"{holders} 2001:db8::1").out
    assert "user:kim" not in rivven(f"{holders} ::ffff:127.0.0.3").out
    (tmp_path / "all.yaml").write_text(rivven("export").out)
    before = rivven.json("acl remove --principal user:kim --yes")
    rivven(f"apply -f {tmp_path / 'all.yaml'}")
    assert rivven.json("acl list --principal user:kim") == before
