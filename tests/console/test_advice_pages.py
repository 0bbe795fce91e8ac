"""In Chromium and the command: advice on tokens, unknown names, deleted topics and a redrive's group."""

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.conformance.client import Client, fresh
from tests.conformance.deleting import GRACE
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import queue, reject_all
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import user_with
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("advice"), settings=GRACE).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture(scope="module")
def admin(broker):
    admin = Visitor(web_of(broker))
    admin.do("POST", "/v1/users", name="shop")
    permissions = [{"resource": "topic:orders", "actions": ["produce"]}]
    admin.do("POST", "/v1/roles", name="seller", permissions=permissions)
    admin.do("POST", "/v1/roles/seller/members", members=["user:shop"])
    return admin


@pytest.fixture(scope="module")
def console(broker, admin, tmp_path_factory):
    with Console(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        browser.log_in(broker.admin)
        yield browser
        assert not browser.errors


@pytest.fixture(scope="module")
def scram_user(admin):
    scope = ["topic:orders:produce", "topic:refunds:produce"]
    made = admin.do("POST", "/v1/tokens", name="till", owner="User:shop", scope=scope)
    return f"rivven-token:{made['info']['id']}"


def test_why_denied_takes_a_scram_user_for_the_owner_and_scope_of_its_token(console, scram_user):
    console.go(f"denials?principal={scram_user}&action=produce&resource=topic:orders")
    console.sees("Allowed user:shop may WRITE on topic:orders", "a token with the scope")
    console.go(f"denials?principal={scram_user}&action=produce&resource=topic:payments")
    console.sees("Denied user:shop may not WRITE on topic:payments", "No grant overrides a denial")
    assert "Add this ACL" not in console.text()
    console.go(f"denials?principal={scram_user}&action=produce&resource=topic:refunds")
    console.click("Add this ACL")
    console.submit("Add ACL")
    console.sees("Allowed user:shop may WRITE on topic:refunds")
    console.go(f"rights?principal={scram_user}")
    console.sees("user:shop", "Limited to")


def test_authz_explain_does_the_same_and_tells_no_stranger(broker, scram_user):
    rivven, question = Terminal(broker), "authz explain --action produce --resource topic:"
    for named in f"--principal {scram_user}", f"--principal user:{scram_user}", f"--token-id {scram_user}":
        assert rivven.json(f"{question}orders {named}")["allowed"]
        denied = rivven.json(f"{question}payments {named}")
        assert (denied["principal"], denied["allowed"]) == ("user:shop", False)
        assert not any(each["remedies"] for each in denied["operations"])
    rivven(f"{question}orders --principal user:rivven-token:{'a' * 16}", Exit.NOT_FOUND)
    stranger = Terminal(broker, user_with(broker, {"topic:orders": ["produce"]}))
    assert "shop" not in stranger(f"{question}orders --principal user:{scram_user}", Exit.DENIED).err


def test_scram_user_of_a_token_gets_no_acl_and_no_role(broker, admin, scram_user):
    acl = {"resource": "topic:payments", "action": "produce", "permission": "allow"}
    assert admin.ask("POST", "/acls", principal=f"user:{scram_user}", **acl).status == 422
    assert admin.ask("POST", "/v1/roles/seller/members", members=[f"user:{scram_user}"]).status == 422
    command = f"acl create --principal user:{scram_user} --resource topic:payments --action produce --allow"
    assert "owner" in Terminal(broker)(command, Exit.USAGE).err
    assert admin.get("/acls", text=scram_user)["items"] == []


def test_token_and_grant_for_an_unknown_user_get_the_warning_of_a_quota(console, admin):
    quota = {"entity": {"user": "shpo"}, "values": {"producer_byte_rate": "1GiB"}}
    [warning] = admin.do("PATCH", "/quotas", **quota)["unmatched"]
    for name, is_warned in ("shop", False), ("shpo", True):
        console.go("tokens")
        console.click("New token")
        console.submit("Create", name=fresh("t"), owner=name)
        console.sees("Copy it now")
        assert (warning in console.texts("dialog")[0]) == is_warned
        console.token()
        assert (warning in console.text()) == is_warned
        console.go("role?name=readonly")
        console.click("Grant")
        console.submit("Grant", member=f"user:{name}")
        console.sees(f"user:{name}")
        assert (warning in console.text()) == is_warned


def test_forms_of_roles_and_tokens_take_both_spellings_of_a_permission(console, admin):
    spelled = {
        "topic:a produce": ("topic:a", ["produce"]),
        "topic:b-*:produce,describe": ("topic:b-*", ["produce", "describe"]),
        "topic:c produce, describe": ("topic:c", ["produce", "describe"]),
        "group:night shift:consume": ("group:night shift", ["consume"]),
        '"group:day shift" consume': ("group:day shift", ["consume"]),
        "group:a:b consume": ("group:a:b", ["consume"]),
        "cluster:describe": ("cluster", ["describe"]),
    }
    console.go("roles")
    console.click("New role")
    console.submit("Create", name="both", permissions="\n".join(spelled))
    stored = admin.get("/v1/roles/both")["permissions"]
    assert [(each["resource"], each["actions"]) for each in stored] == list(spelled.values())
    console.go("tokens")
    console.click("New token")
    console.submit("Create", name="both", scope="\n".join([*spelled, "role:seller"]))
    console.token()
    [scope] = [each["scope"] for each in admin.get("/v1/tokens")["items"] if each["name"] == "both"]
    assert scope == [*(f"{name}:{','.join(actions)}" for name, actions in spelled.values()), "role:seller"]


@pytest.mark.parametrize("at_old_address", [False, True])
def test_deletion_of_a_topic_is_offered_to_be_undone(console, kafka, at_old_address):
    name = fresh("t")
    for value in b"earlier", b"last":
        kafka.produced(kafka.create_topic(name), value)
        console.go(f"topic?name={name}")
        console.click("Delete topic")
        console.submit("Delete", name=name)
        console.sees(f"{name} was deleted", "Deleted topics")
    if at_old_address:
        console.go(f"topic?name={name}")
    console.click("Undo")
    console.submit("Restore")
    assert kafka.values(name) == [b"last"]
    console.go("topic?name=never")
    assert "no such topic" in console.text() and "Undo" not in console.text()


def redriven_queue(kafka, rivven):
    """Returns a queue whose two letters were sent back, and the group that remembers this."""
    member = reject_all(kafka, name := queue(kafka, b"a", b"b"))
    until(lambda: member.progress()[1] == 0)
    rivven(f"group redrive {name} --topic {name} --yes")
    return name, f"{name}.redrive.{name}"


def test_console_deletes_the_group_of_a_redrive_only_by_force(console, broker, kafka, admin):
    name, group = redriven_queue(kafka, Terminal(broker))
    console.go(f"groups?text={group}")
    console.sees(f"remembers which dead letters of {name} were sent back")
    console.click(group)
    console.click("Delete group")
    console.click("Delete")
    console.sees("Nothing was deleted")
    assert admin.get("/group/letters", group=name)["items"] == []
    console.click("Delete it although jobs may run again (--force)")
    console.submit("Delete")
    assert len(admin.get("/group/letters", group=name)["items"]) == 2


def test_command_deletes_the_group_of_a_redrive_only_by_force(broker, kafka, admin):
    name, group = redriven_queue(kafka, rivven := Terminal(broker))
    assert f"dead letters of {name}" in rivven("group list").out
    other = fresh("a.redrive.b")  # A consumer group only has such a name.
    assert kafka.commit(other, name, 1) == 0
    blind = Terminal(broker, user_with(broker, {"group:*": ["delete"]}))
    for user, how in (rivven, "--yes"), (rivven, "--dry-run"), (blind, "--yes"):
        assert "--force" in user(f"group delete {other} {group} {how}", Exit.REFUSED).err
    assert admin.get("/group/letters", group=name)["items"] == []
    rivven(f"group delete {other} --yes")
    rivven(f"group delete {group} --force --yes")
    assert len(admin.get("/group/letters", group=name)["items"]) == 2


@pytest.mark.parametrize("by_console", [False, True])
def test_group_of_a_redrive_needs_no_force_once_its_letters_are_gone(broker, kafka, admin, by_console):
    name, group = redriven_queue(kafka, rivven := Terminal(broker))
    rivven(f"topic trim dlq.{name} --all --yes")
    kafka.produced(f"dlq.{name}", b"not sent yet")
    if by_console:
        admin.do("DELETE", "/group", group=group)
    else:
        rivven(f"group delete {group} --yes")
    assert admin.ask("GET", "/group", group=group).status == 404
