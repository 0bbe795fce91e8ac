"""The console in Chromium. With RIVVEN_SCREENSHOTS=docs/console, the test of each page writes its picture."""

from __future__ import annotations

import csv
import io
import json
import re
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer
from kafka.partitioner.default import murmur2

from rivven.records.batch import Record, build_batch
from rivven_cli.exits import Exit
from tests.conformance.client import Client, now_ms, read_all
from tests.conformance.encrypted import encryption
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.pages import HOSTILE, Console
from tests.console.shop import PASSWORD, open_shop
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.registry import user_with
from tests.shipped.restarts import checked
from tests.shipped.tenants import admin_of, rivven_as
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


# The name of the picture, the address, and what the page must say.
PAGES = {
    "overview": ("overview", "Healthy", "Messages in", "peak", "clickstream 4,800", "analytics 1,728"),
    "quotas": ("quotas", "User default 50 MiB/s 100 MiB/s", "2 MiB/s 25%", "Topic clickstream"),
    "transactions": ("transactions", "shipping-1", "Ongoing", "shipments 1 partition", "15 minutes"),
    "transforms": ("transforms", "restock version 3, serial 1", "running shipments inventory User:admin 310"),
    "topics": ("topics", "clickstream 6 4,800", "KiB", "0/s", "30 days", "cleanup.policy=compact"),
    "messages": ("topic?name=orders", '{"id": 7599', "50 messages", "0/s"),
    "settings": ("topic?name=orders&tab=settings", "30 days 2592000000 ms this topic", "no limit -1 default"),
    "consumers": ("topic?name=inventory&tab=consumers", "warehouse Stable 1 0"),
    "partitions": ("topic?name=inventory&tab=partitions", "warehouse: warehouse-1"),
    "groups": ("groups", "analytics", "1,728", "Stable"),
    "group": ("group?name=billing", "orders 2 173 200 27"),
    "brokers": ("brokers", "Healthy", "broker-data", "SASL_SSL", "orders 2 in sync"),
    "broker-settings": (
        "brokers?tab=settings&text=retention",
        "log.retention.ms",
        "configuration",
        "default yes",
    ),
    "users": ("users", "alice enabled analysts"),
    "tokens": ("tokens", "checkout-prod", "topic:orders:produce", "in 21 days"),
    "acls": ("acls", "Group:analysts deny READ topic:payments"),
    "roles": ("roles", "Reads the clicks", "built-in"),
    "role": ("role?name=analyst", "topic:clickstream", "group:analysts"),
    "rights": ("rights?principal=alice", "topic:clickstream allow", "topic:payments deny"),
    "denials": (
        "denials?principal=alice&action=consume&resource=topic:inventory",
        "rivven acl create",
        "Why?",
    ),
    "sessions": ("sessions", "warehouse-1", "rivven-console"),
    "audit": ("audit", "user:admin token_change", "topic:payments denied"),
    "expiry": ("expiry", "server.tls.cert_path", "Encryption key in 90 days", "Token in 5 days"),
    "keys": ("keys", "current", "orders encrypted"),
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"storage": encryption(key_rotation_days=90), "auth": {"scram": {"iterations": 4096}}}
    broker = ShippedBroker(tmp_path_factory.mktemp("shop"), settings=NO_RETENTION_CHECK, extra=extra)
    with broker.unharmed():
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    settings = broker.connection().librdkafka(
        group_id="warehouse", client_id="warehouse-1", max_poll_interval_ms=3_600_000
    )
    with Client(broker.connection()) as client, closing(Consumer(settings)) as consumer:
        open_shop(broker, client)
        consumer.subscribe(["inventory"])
        while not consumer.assignment():
            consumer.poll(0.05)
        yield client


@pytest.fixture(scope="module")
def browser(broker, kafka, tmp_path_factory):
    with Console(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.url = f"{broker.admin_url()}/console"
        browser.open(browser.url)
        browser.sees("Log in")
        yield browser


@pytest.fixture
def console(browser, broker):
    browser.errors.clear()
    browser.screen()
    browser.log_in(broker.admin)
    yield browser
    assert not browser.errors
    # The date field's icon is a data URL of the browser's own.
    assert not [url for url in browser.requests if not url.startswith((browser.url, "data:"))]


@pytest.mark.parametrize("name", PAGES)
def test_each_console_page_renders_without_warnings_and_fits_a_narrow_screen(console, name):
    address, *expected = PAGES[name]
    console.go(address)
    console.sees(*expected)
    if name == "audit":
        console.click("Verify")
        console.sees("The trail of node 1 is intact.")
    warnings = console.texts(".notice.bad, .notice.warn")
    if name == "group":  # Its lag has this cause once the records have waited for ten seconds.
        warnings = [each for each in warnings if not each.startswith("The group has no member")]
    assert not warnings and console.fits()
    assert not console.raw_values()
    console.picture(name)
    console.screen(360)
    assert console.fits()


@pytest.mark.nightly
def test_overview_and_brokers_page_say_do_not_restart_until_it_is_mended(console, broker):
    aside = broker.pki.key.rename(broker.pki.key.with_name("aside"))
    try:
        checked(broker, Exit.CLUSTER)
        for address in ("brokers", "overview"):
            console.go(address)
            [notice] = console.texts(".notice.bad")
            assert "RESTART_WOULD_FAIL" in notice and "server.key" in notice
            console.sees("Degraded", "do not restart node 1", "a change was refused on node 1")
        console.screen(360)
        assert console.fits()
    finally:
        aside.rename(broker.pki.key)
        checked(broker)
    console.go("overview")
    assert not console.texts(".notice.bad")


@pytest.mark.parametrize("height", [768, 625, 1000], ids=["full screen", "in a window", "one column"])
def test_each_console_menu_entry_is_visible_on_a_laptop_screen(console, height):
    console.screen(1366, height)
    console.go("topics")
    in_sight = console.run("""[...document.querySelectorAll("aside nav a, .account button")].filter((e) => {
        const { left, right, top, bottom } = e.getBoundingClientRect();
        const corners = [[left + 3, top + 3], [right - 3, bottom - 3]];
        return corners.every((at) => document.elementFromPoint(...at) === e);
    }).map((e) => e.textContent)""")
    assert in_sight == console.texts("aside nav a, .account button") and "Tenants" in in_sight


def test_console_revocations_page_lists_a_revocation_with_its_reason_as_text(console, broker):
    web_of(broker).post("/v1/revocations", {"kind": "jwt-id", "value": "stolen-7", "reason": "<b>lost"})
    console.go("overview")
    console.click("Revocations")
    console.sees("jwt-id", "stolen-7", "<b>lost")
    assert console.texts("th") == ["Id", "Kind", "Value", "Issuer", "Reason", "Revoked"]


def test_console_sources_page_shows_source_states_with_reasons_as_text(console, broker):
    snapshot = {"snapshot_table": "public.invoices", "snapshot_rows": 420_000, "snapshot_tables_left": 2}
    reports = {
        "billing": {
            "state": "snapshot",
            "snapshot_estimated_rows": 1_200_000,
            "lag_bytes": 90_000,
            **snapshot,
        },
        "crm": {"state": "waiting", "waits_for": "the prepared transaction 'import-7'", "lag_bytes": 7 << 20},
        "shop": {"state": "streaming", "lag_bytes": 0, "lag_seconds": 0},
    }

    def shows(*texts):
        """A source turns silent unless it is reported again."""
        for name, report in reports.items():
            admin.report_source(name, {"runner": "connect-0-7", "lag_seconds": 95} | report)
        console.go("sources")
        return all(text in " ".join(console.text().split()) for text in texts)

    with admin_of(broker) as admin:
        until(
            lambda: shows("420,000 of about 1,200,000 rows", "'import-7'", "7 MiB 1.6 minutes", "streaming")
        )
        console.picture("sources")
        console.screen(360)
        assert console.fits()
        reports["shop"] = {"state": "stopped", "reason": HOSTILE}
        until(lambda: shows(HOSTILE))
        assert not console.run("window.hacked")
        for name in reports:  # They would leave the shared broker unhealthy.
            admin.forget_source(name)


@pytest.mark.nightly
def test_console_lists_the_active_cedar_policies(tmp_path):
    (tmp_path / "policies").mkdir()
    policy = '@id("no-deletes")\nforbid (principal, action == Action::"Delete", resource);'
    (tmp_path / "policies/topics.cedar").write_text(policy)
    cedar = {"authorizers": ["acl", "cedar"], "cedar": {"policy_dir": str(tmp_path / "policies")}}
    with (
        ShippedBroker(tmp_path / "broker", extra={"authorization": cedar}) as broker,
        Console(tmp_path / "chromium", broker.pki.certificate) as console,
    ):
        console.url = f"{broker.admin_url()}/console"
        console.open(console.url)
        console.log_in(broker.admin)
        console.click("Cedar policies")
        console.sees("no-deletes", "topics.cedar, line 1", 'action == Action::"Delete"')
        assert not console.errors


def test_console_bridges_page_explains_how_to_create_a_bridge(console):
    console.go("bridges")
    console.sees("No bridges to show. Create one with rivven bridge create.")


def test_console_login_lands_on_charts_that_are_keyboard_accessible(console, broker):
    console.log_out()
    console.run("history.replaceState(null, '', location.pathname)")
    console.press("admin", "Tab", broker.admin.password, "Enter")
    console.sees("The last hour", "Stored")
    console.until("/^[0-9]+%$/.test(document.querySelector('.figures > :last-child dd')?.textContent)")
    console.press("Tab")
    assert console.run("document.activeElement.textContent") == "Run all checks"
    console.press("Tab")
    moment = "document.activeElement.ariaValueText"
    assert console.run("document.activeElement.ariaLabel") == "Messages in"
    assert re.fullmatch(r"[0-9,.]+/s, now", console.run(moment))
    console.press("Home")
    assert re.fullmatch(r".+, \d\d:\d\d:[03]0 (UTC|[-+]\d\d:\d\d)", console.run(moment))
    assert console.run("document.querySelector('.chart .line').getBBox().width") >= 1


def test_console_manages_quotas_and_transactions(console, kafka, broker):
    def stored():
        quotas = web_of(broker).get("/v1/quotas").json["items"]
        return [quota["values"] for quota in quotas if quota["entity"] == {"client-id": HOSTILE}]

    console.screen(360)
    console.go("quotas")
    console.click("New quota")
    console.enter(kind="client-id", **{"client-id": HOSTILE}, producer_byte_rate="much")
    console.click("Save")
    console.sees("takes a number")
    assert console.fits()
    console.submit("Save", producer_byte_rate="3MiB")
    console.sees(f"{HOSTILE} 3 MiB/s")
    assert console.fits() and stored() == [{"producer_byte_rate": 3 << 20}]
    console.press("/", "onerror", "Enter")
    console.loses("clickstream")
    console.press("Tab", "Enter")
    console.until("document.activeElement.value === '3MiB'")
    console.submit("Save", producer_byte_rate="", request_percentage="50")
    assert stored() == [{"request_percentage": 50}]
    console.click("Remove", row=HOSTILE)
    console.submit("Remove")
    assert stored() == []

    producer = Transactional(kafka, HOSTILE)
    assert not producer.init() and not producer.add(kafka.create_topic())
    console.go("transactions")
    console.press("/", "onerror", "Enter")
    console.loses("shipping-1")
    console.sees(HOSTILE)
    assert console.fits()
    console.press("Tab", "Tab", "Tab", "Enter")
    console.submit("Abort")
    assert producer.add("orders").name == "PRODUCER_FENCED"
    trail.wait_for(
        broker,
        lambda event: (
            event["resource"] == f"transactional-id:{HOSTILE}" and event["event_type"] == "records_delete"
        ),
    )
    console.click("Include ids without an open transaction")
    console.sees("CompleteAbort")
    assert not console.run("window.hacked")


def test_console_audit_page_opens_filtered_to_changes_and_denials(console):
    console.go("audit?principal=alice")
    assert set(console.texts("td .badge")) == {"denied"}
    console.enter(event_type="*")
    console.sees("authentication login")


def test_console_supports_a_dark_theme_and_a_narrow_screen(console):
    background = "getComputedStyle(document.body).backgroundColor"
    light = console.run(background)
    console.screen(scheme="dark")
    assert console.run(background) != light
    console.go("topic?name=orders")
    console.click("199")
    console.sees('"status": "refunded",', "source web")
    console.picture("dark")
    console.screen(360, scheme="dark")
    assert console.fits()
    console.click("Close")
    console.click("Menu")
    console.click("Theme")
    assert console.run(background) == light
    console.click("Topics")
    console.sees("clickstream")
    console.picture("narrow")


def test_console_can_be_operated_with_the_keyboard_alone(console):
    console.go("topics")
    console.press("/", "dead", "Enter")
    console.loses("clickstream")
    console.press(*["Tab"] * 7)
    console.sees("0/s")  # The table has refreshed itself, and the focus must have stayed.
    console.press("Enter")
    console.sees("7 messages")
    console.press("/", "Tab", "Tab", "Tab", "Enter")
    console.sees("Partition 0, offset 6")
    console.press("Escape")
    console.until("document.activeElement.textContent === '6'")


def test_console_message_browser_shows_stored_and_live_messages(console, kafka):
    topic = kafka.create_topic()
    values = [b'{"big":9007199254740993,"n":%d}' % n for n in range(60)]
    times = [1_700_000_000_000 + 1000 * n for n in range(60)]
    kafka.produced(topic, *values, keys=[b"k%d" % (n % 30) for n in range(60)], timestamps=times)

    def shown(**fields):
        console.enter(**fields)
        console.click("Search")
        console.settle()
        return [int(offset) for offset in console.texts("button.row")]

    console.go(f"topic?name={topic}")
    assert shown() == list(range(59, 9, -1))
    console.click("Load more")
    console.sees("60 messages")
    assert shown(start="offset", offset=57) == [57, 58, 59]
    assert shown(start="time", time="2023-11-14T22:14:18") == [58, 59]
    assert shown(start="newest", key="k2") == [32, 2]
    assert shown(key="", text=":41}") == [41]
    console.click("41")
    console.sees('"big": 9007199254740993,')
    console.click("Hex")
    console.sees("000000 6b 31 31")
    console.click("Close")
    console.enter(text="")
    console.click("Live")
    console.sees("Live · 50 messages")
    kafka.produced(topic, b"\xff\x00", None)
    console.sees("Live · 52 messages", "0x ff 00", "null")
    while not re.search(r"[1-9]", console.texts(".figures dd")[2]):  # The rate.
        kafka.produced(topic, b"more")
        time.sleep(0.2)


def test_console_renders_hostile_names_and_messages_as_plain_text(console, kafka, broker):
    raw, topic = HOSTILE.encode(), kafka.create_topic("__proto__")
    kafka.create_topic("W" * 249)
    record = Record(0, now_ms(), raw, raw + "\u202e".encode(), [(HOSTILE, raw)])
    assert kafka.produce(topic, bytes(build_batch([record]))).error_code == 0
    assert kafka.commit(HOSTILE, topic, 0) == 0
    # No topic can have such a name, but groups, their rules and the audit trail can.
    with Client(broker.connection(account=Account("alice", PASSWORD))) as alice:
        assert alice.fetch(HOSTILE, 0).error_code
    console.go("acls")
    console.click("New ACL")
    console.submit("Add ACL", principal=f"user:{HOSTILE}", resource=f"group:{HOSTILE}")
    console.screen(360)
    for address, link, expected in [
        ("topics", None, "W" * 249),
        (f"topic?name={HOSTILE}", None, "There is no such topic."),
        (f"topic?name={topic}", "0", f"{HOSTILE}\\u202e {HOSTILE} {HOSTILE} Close"),
        ("groups", HOSTILE, f"{HOSTILE} A committed offset"),
        ("acls", f"User:{HOSTILE}", f"user:{HOSTILE}"),
        ("denials", "Why?", f"may not READ on topic:{HOSTILE}"),
        ("audit?text=onerror", None, f"topic:{HOSTILE}"),
        ("../api", None, "There is no such page."),
    ]:
        console.go(address)
        if link:
            console.click(link)
        console.sees(expected)
        assert console.fits(), address
        assert console.run("!window.hacked && !document.querySelector('[onerror], body script')")
    assert console.run("try { document.body.innerHTML = '<b>' } catch (error) { error.name }") == "TypeError"
    assert console.run("document.cookie") == ""
    assert "TrustedHTML" in str(console.errors.pop())


def test_console_explains_a_denial_and_can_fix_it(console, broker):
    console.go("denials")
    console.click("Why?", row="topic:payments")
    console.sees("may not READ on topic:payments", "No grant overrides a denial")
    assert "analysts" in console.texts(".card code")[0]
    console.click("Why?", row="topic:shipments")
    console.click("Add this ACL")
    assert console.run("document.querySelector('dialog [name=host]').value") == "127.0.0.1"
    console.submit("Add ACL")
    console.sees("user:alice may READ on topic:shipments")
    with Client(broker.connection(account=Account("alice", PASSWORD))) as alice:
        assert alice.fetch("shipments", 0).error_code == 0
        console.go("acls")
        console.click("Remove", row="topic:shipments")
        console.submit("Remove")
        assert alice.fetch("shipments", 0).error_code
    console.go("denials?principal=alice&action=produce&resource=topic:*")
    console.sees("Ask about the topic that it writes to.")
    assert "Add this ACL" not in console.texts("button")


def test_console_manages_a_topic_from_creation_to_deletion(console, kafka):
    console.go("topics")
    console.click("New topic")
    console.enter(**{"name": "returns", "partitions": 51, "retention.ms": "3d"})
    console.picture("new-topic")
    console.enter(further="segment.bytes")
    console.screen(360)
    console.click("Create")
    console.sees("Write name=value")
    assert console.fits()
    console.submit("Create", further="segment.bytes = 64MiB")
    console.click("partitions")
    console.click("Add partitions")
    console.submit("Add")
    console.sees("52 partitions")
    console.click("Next")
    console.sees("52 of 52")
    console.click("settings")
    console.sees("3 days 259200000 ms this topic", "64 MiB 67108864 bytes this topic")
    assert console.texts("tbody td")[0].startswith("retention.ms")
    console.press("/", "MAX.mess")
    console.loses("retention.ms")
    console.click("Change", row="max.message.bytes")
    console.submit("Save", value="2MiB")
    console.sees("2 MiB 2097152 bytes this topic")
    console.click("Reset")
    console.submit("Use the default")
    console.loses("2097152")
    console.click("Delete topic")
    console.submit("Delete", name="returns")
    assert kafka.describe_topic("returns").error_code


def test_console_shows_resets_and_deletes_a_share_group(console, kafka):
    name = kafka.create_topic("thumbnails")
    assert configure(kafka, name, auto_offset_reset="earliest") == 0
    kafka.produced(name, *[b"job"] * 40)
    members = [Sharer(kafka, name), Sharer(kafka, name)]
    assert members[0].wait() and members[0].acknowledge((0, 9, ACCEPT), (20, 24, ACCEPT)) == 0
    console.go("groups")
    console.sees("thumbnails Share Stable thumbnails 25")
    console.go(f"group?name={name}")
    console.sees("thumbnails 0 10 40 25 Shared", members[1].names.member)
    console.picture("share-group")
    assert not any(member.beat().error_code for member in members)
    console.go(f"topic?name={name}")
    console.click("Delete topic")
    console.sees("The group thumbnails is reading thumbnails.")
    console.submit("Cancel")
    assert not any(member.beat(member_epoch=-1).error_code for member in members)
    console.go(f"group?name={name}")
    console.click("Reset offsets")
    console.submit("Preview", to="shift", value=-4)
    console.sees("reads 4 again", "also finished ones")
    console.submit("Reset")
    assert members[0].progress() == (6, 34)
    console.sees("thumbnails 0 6 40 34")
    console.click("Delete group")
    console.sees("share.auto.offset.reset", "may skip 34 unread records")
    console.submit("Delete")
    assert (members[0].progress(), kafka.delete_topic(name)) == ((-1, -1), 0)


def test_console_says_why_a_group_lags(console, kafka, broker):
    topic = kafka.create_topic()
    kafka.produced(topic, b"a", b"b", b"c")
    assert kafka.commit(topic, topic, 0) == 0
    Visitor(web_of(broker)).do("DELETE", f"/topics/{topic}/messages", offsets={0: 2})
    console.go(f"group?name={topic}")
    console.sees("Why does this group lag?", "Records were deleted before the group read them: up to 2")
    assert kafka.delete_topic(topic) == 0


def test_console_resets_offsets_only_for_a_group_without_members(console, kafka, broker):
    assert kafka.commit("replay", "orders", 150) == 0
    console.go("group?name=replay")
    console.click("Reset offsets")
    console.submit("Preview", to="shift", value=-20, partition=0)
    console.sees("reads 20 again", "The group replay reads up to 20 records of orders again.")
    console.submit("Reset")
    assert kafka.committed("replay", "orders").committed_offset == 130
    console.go("group?name=warehouse")
    console.click("Reset offsets")
    console.sees("warehouse-1", "Stop its consumers first")
    reset = {"group": "warehouse", "topic": "inventory", "offsets": {0: 0}}
    assert Visitor(web_of(broker)).ask("PUT", "/group/offsets", **reset).status == 409


def test_console_manages_users_roles_and_sessions(console, broker):
    console.go("users")
    console.click("New user")
    console.submit("Create", name="dave")
    first = console.secret()
    console.click("Edit", row="dave")
    console.submit("Save", groups="night")
    console.click("Password", row="night")
    console.submit("Replace")
    account = Account("dave", console.secret())
    assert account.password != first
    console.go("roles")
    console.click("New role")
    console.submit("Create", name="clerk", permissions="topic:inventory consume")
    console.click("clerk")
    console.click("Edit")
    console.submit("Save", permissions="topic:orders describe, consume")
    console.click("Grant")
    console.submit("Grant", member="group:night")
    with Client(broker.connection(account=account)) as dave:
        assert dave.fetch("orders", 0).error_code == 0
        console.click("Revoke")
        console.submit("Revoke")
        assert dave.fetch("orders", 0).error_code
        console.click("Delete")
        console.submit("Delete")
        console.click("Sessions")
        console.click("End", row="dave")
        console.submit("End session")
        trail.wait_for(broker, lambda event: (event["principal"], event["action"]) == ("user:dave", "end"))
    console.go("users")
    console.click("Delete", row="dave")
    console.submit("Delete")
    console.loses("dave")


@pytest.mark.nightly
def test_console_manages_api_tokens(console, broker):
    console.go("tokens")
    console.click("New token")
    console.submit("Create", name="nightly", owner="bob", scope="role:readonly")
    first = console.token()["Token"]
    console.click("Rotate", row="nightly")
    console.submit("Rotate")
    web = web_of(broker).with_token(second := console.token()["Token"])
    assert first != second and web.get("/v1/whoami").json["scope"] == ["role:readonly"]
    console.click("Revoke", row="nightly")
    console.submit("Revoke")
    assert web.get("/v1/whoami").status == 401


@pytest.mark.nightly
@pytest.mark.parametrize(("scope", "warns"), [("", True), ("role:readonly", False)])
def test_console_warns_of_a_new_token_with_all_rights_of_its_owner(console, scope, warns):
    console.go("tokens")
    console.click("New token")
    console.submit("Create", name=f"warns-{warns}", owner="bob", scope=scope)
    console.sees("Copy it now")
    assert ("has all the rights of User:bob" in "".join(console.texts("dialog"))) == warns
    console.click("Done")
    console.click("Revoke", row=f"warns-{warns}")
    console.submit("Revoke")


@pytest.mark.nightly
def test_console_offers_no_changes_to_a_read_only_user(console, broker):
    console.log_in(Account("bob", PASSWORD))
    for name, (address, *_) in PAGES.items():
        console.go(address)
        offered = console.texts("main button:not(.row, .sort, [type=submit], [hidden])")
        own_tokens = ["New token", "Rotate", "Revoke"] if name == "tokens" else []
        only_reads = ("Next", "Copy", "Verify", "Run all checks")
        assert [text for text in offered if text not in only_reads] == own_tokens, name
    console.go("topic?name=orders")
    console.sees("You may not read this topic.")
    console.log_in(Account("checkout", PASSWORD))
    for title in console.texts("aside a"):
        console.click(title)
        console.until(f"document.querySelector('h1').textContent === {json.dumps(title)}")
        console.settle()
        assert not console.texts("main .notice"), title
    denied = {event["principal"] for event in trail.events(broker) if event["result"] == "denied"}
    assert not denied & {"user:bob", "user:checkout"}


@pytest.mark.nightly
def test_expired_console_session_leads_to_the_login_and_back_to_the_page(console, broker):
    console.log_out()
    console.go("sessions")
    console.click("Token")
    for ttl_ms in (2_000, 8_000, 30_000):  # On a busy machine, a token may expire before it is used.
        token = web_of(broker).post("/v1/tokens", {"name": "brief", "ttl_ms": ttl_ms}).json["token"]
        console.enter(token=token)
        console.click("Log in")
        console.until("!document.querySelector('form[aria-busy]')")
        if "does not accept" not in console.text():
            break
    console.sees("Your session has ended.")
    assert "warehouse-1" not in console.text()
    console.press("admin", "Tab", "wrong", "Enter")
    console.sees("The broker does not accept this login.")
    console.enter(password=broker.admin.password)
    console.press("Enter")
    console.sees("warehouse-1")


def test_console_produces_a_message_by_keyboard_and_copies_it(console, kafka):
    topic = kafka.create_topic("refunds", partitions=2)
    console.go(f"topic?name={topic}")
    console.press("Tab", "Enter")
    console.sees("Produce to refunds")
    console.press(
        "cust-7", "Tab", "Tab", '{"id": 9007199254740993, "reason": "too late"}', "Tab", "Tab", "Tab", "Tab"
    )
    console.press("Enter", "source", "Tab", "console")
    console.enter(partition=1, value_format="json")
    console.picture("produce")
    console.screen(360)
    assert console.fits()
    console.press("Enter")
    console.sees("Stored in partition 1 at offset 0.", "1 message")
    assert console.texts(".json-name") == ['"id"', '"reason"'] and console.texts(".json-literal") == [
        "9007199254740993"
    ]
    console.click("0")
    console.sees("Partition 1, offset 0")
    console.call("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
    console.press(*["Tab"] * 9, "Enter")  # The value's button Copy.
    console.sees("Copied")
    assert json.loads(console.run("navigator.clipboard.readText()"))["id"] == 2**53 + 1
    assert console.fits()
    console.click("Produce a copy")
    console.sees("Produce to refunds")
    console.enter(key=HOSTILE, key_format="json")
    console.click("Tombstone")
    console.click("Produce")
    console.sees("The key is not JSON")
    assert console.run("document.querySelector('dialog [name=partition]').value") == "", "another key"
    console.submit("Produce", key_format="text", partition=1)
    console.sees(f"{HOSTILE} null")
    first, second = read_all(kafka.fetch(topic, 0, partition=1).records)
    assert (first.key, json.loads(first.value)["id"]) == (b"cust-7", 2**53 + 1)
    assert (second.key.decode(), second.value) == (HOSTILE, None)
    assert list(first.headers) == list(second.headers) == [("source", b"console")]


def test_console_tombstone_reaches_the_partition_of_its_key_or_asks(console, kafka, broker):
    topic = kafka.create_topic(partitions=3)
    keys = [f"customer-{number}" for number in range(8)]
    assert (
        rivven_as(
            broker, None, "produce", topic, "--key-separator", "=", *(f"{key}=v" for key in keys)
        ).returncode
        == 0
    )

    def places(key):
        """The partition and the value of each record of a key."""
        found = [(index, read_all(kafka.fetch(topic, 0, partition=index).records)) for index in range(3)]
        return [(index, each.value) for index, own in found for each in own if each.key == key.encode()]

    def begin_tombstone():
        console.go(f"topic?name={topic}")
        console.click("Produce")
        console.sees(f"Produce to {topic}")
        console.click("Tombstone")

    def by_murmur2(key):
        return (murmur2(key.encode()) & 0x7FFF_FFFF) % 3

    once, twice, *_ = (key for key in keys if places(key)[0][0] != by_murmur2(key))
    [(home, _)] = places(once)
    begin_tombstone()
    console.submit("Produce", key=once)
    assert places(once) == [(home, b"v"), (home, None)]

    assert (
        rivven_as(broker, None, "produce", topic, "v", "-k", twice, "--partitioner", "murmur2").returncode
        == 0
    )
    (first, _), (second, _) = places(twice)
    begin_tombstone()
    console.enter(key=twice)
    console.click("Produce")
    console.sees("Choose a partition", f"partitions {first}, {second}")
    assert len(places(twice)) == 2
    console.submit("Produce", partition=second)
    begin_tombstone()
    console.submit("Produce", key=twice)
    assert places(twice) == [(first, b"v"), (first, None), (second, b"v"), (second, None)]
    assert kafka.delete_topic(topic) == 0


def test_console_export_keeps_text_values_as_text(console, kafka, tmp_path):
    guarded = [
        "=1+1",
        "+1",
        "-1",
        "@A1",
        "\tx",
        "\rx",
        " =1",
        "\uff1d1",
        "'x",
        "007",
        "12345678901234567890",
        "1e5",
        "MAR1",
        "true",
    ]
    plain = ['a,"b"\r\nc', "Größe 😀", "", HOSTILE, '{"n": 9007199254740993, "long": "%s"}' % ("x" * 999)]
    values, topic = [text.encode() for text in guarded + plain], kafka.create_topic()
    kafka.produced(topic, *values, b"\xff\0", None, keys=[*values, None, None])
    console.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))

    def exported(title, extension):
        file = tmp_path / f"{topic}.{extension}"
        console.click(f"Export {title}")
        # Chromium reserves the name with an empty file, and then renames the whole download over it.
        until(lambda: file.exists() and file.stat().st_size)
        content = file.read_bytes().decode()
        file.unlink()
        return content

    console.go(f"topic?name={topic}&start=oldest")
    *rows, binary, null = csv.DictReader(io.StringIO(exported("CSV", "csv"), newline=""))
    expected = [f"'{text}" for text in guarded] + plain
    assert [row["value"] for row in rows] == [row["key"] for row in rows] == expected
    assert next(iter(null)) == "\ufefftopic" and (null["value"], null["value_format"]) == ("", "null")
    assert (binary["value"], binary["value_format"]) == ("/wA=", "base64")
    *lines, binary, null = map(json.loads, exported("JSON lines", "jsonl").splitlines())
    assert [line["value"] for line in lines] == guarded + plain
    assert (binary["value_base64"], null["value"], null["offset"]) == ("/wA=", None, len(values) + 1)
    for field, count in [("n = 9007199254740992", "0 messages"), ("n = 9007199254740993", "1 message")]:
        console.enter(field=field)
        console.click("Search")
        console.sees(f"{count} · 21 searched")
    assert json.loads(exported("JSON lines", "jsonl"))["value"] == plain[-1]


def test_console_sorts_lists_and_deletes_only_after_confirmation(console, kafka):
    topic, group = kafka.create_topic(), f"{HOSTILE} of old"
    kafka.produced(topic, *[b"v"] * 5000)
    assert kafka.commit(group, topic, 1) == 0
    console.screen(360)
    for address, title, first in [("topics", "Size", "clickstream"), ("groups", "Lag", group)]:
        console.go(address)
        console.click(title)
        console.until(f"document.querySelector('tbody a').textContent === {json.dumps(first)}")
        console.press("Enter")
        console.until(f"document.querySelector('[aria-sort=ascending]')?.textContent === '{title}'")
        # The shop's idle runner reads no topic, and its group is sorted after those that have a lag.
        names = [name for name in console.texts("tbody td:first-child") if name != "transform.restock"]
        assert names[-1] == first and console.fits()
    console.go(f"topic?name={topic}&tab=consumers")
    console.sees(group, "4,999")
    console.click("Delete messages")
    console.submit("Preview", to="offset", value=4990)
    console.sees("Delete 4,990 messages")
    assert console.fits()
    kafka.produced(topic, b"late")
    console.submit("Delete")
    console.sees("Empty 0 11")
    console.click(group)
    console.click("Delete group")
    console.submit("Cancel")
    assert kafka.committed(group, topic).committed_offset == 1
    console.click("Delete group")
    console.submit("Delete")
    assert kafka.committed(group, topic).committed_offset == -1
    console.go("group?name=warehouse")
    console.sees("48 48 0 warehouse-1 127.0.0.1")
    console.click("Delete group")
    console.sees("Stop its consumers first")
    console.go("topic?name=inventory")
    console.click("Delete topic")
    console.sees("The group warehouse is reading inventory.")


@pytest.mark.nightly
def test_console_offers_to_grant_produce_to_a_denied_producer(console, broker, kafka):
    kafka.create_topic("returns", 1)
    user = user_with(broker, {"topic:other": ["list"]})
    assert rivven_as(broker, user, "produce", "returns", "one").returncode == 12
    trail.wait_for(
        broker,
        lambda event: (
            (event["action"], event["resource"]) == ("describe", "topic:returns")
            and event["result"] == "denied"
        ),
    )
    console.go("denials")
    console.click("Why?", row="topic:returns")
    console.sees("To produce", "To consume", "Only to see it")
    command = next(text for text in console.texts(".card code") if text.startswith("rivven "))
    rivven_as(broker, None, *command.split()[1:], check=True)
    rivven_as(broker, user, "produce", "returns", "one", check=True)


def test_console_on_a_silent_link_says_that_the_broker_does_not_answer(console):
    console.go("overview")
    console.sees("Healthy")
    # Chromium holds every request back, and the page's timers run ten times as fast.
    console.call("Fetch.enable", patterns=[{"urlPattern": "*/api/*"}])
    console.run("""window.realTimeout = setTimeout;
        window.setTimeout = (action, ms) => realTimeout(action, ms / 10);
        import("./api.js").then(({ get }) => setInterval(() => get("/me").catch(() => {}), 2000))""")
    try:
        console.sees("What this page shows may be out of date")
        console.loses("Healthy")
        console.click("Topics")
        console.sees("The broker does not answer", "Try again")
    finally:
        console.call("Fetch.disable")
        console.call("Page.reload")
        console.until("!window.realTimeout && !!document.querySelector('aside')")
    console.go("overview")
    console.sees("Healthy")
    assert "does not answer" not in console.text()


def test_console_takes_a_redirect_for_an_error_and_does_not_follow_it(console):
    # The broker redirects its console's address without the last slash.
    console.run("""window.outcome = null;
        import("./api.js").then(({ request }) => request("GET", "../console"))
            .then(() => "succeeded", (error) => error.message)
            .then((text) => (window.outcome = text)) && 0""")
    console.until("window.outcome")
    assert console.run("window.outcome").startswith("A proxy answered with a redirect")


def test_console_warns_of_a_group_that_has_its_type_in_its_name(console):
    console.go("users")
    console.click("New user")
    console.submit("Create", name="typist", groups="group:night")
    console.secret()
    console.sees("did you mean 'night'?")
    console.click("Close")
