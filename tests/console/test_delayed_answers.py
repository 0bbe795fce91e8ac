"""In Chromium: every dialog that changes something shows its outcome, also after Cancel or Escape."""

import re
from collections import Counter

import pytest

from tests.architecture.source import ROOT
from tests.conformance.client import Client, fresh
from tests.conformance.deleting import GRACE, deleted
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import queue, reject_all
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.connection import Account
from tests.shipped.registry import user_with
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

STATIC = ROOT / "rivven/http/console/static"
TOO_LATE, SECRET = "Too late to cancel", "Copy it now"
DIALOGS = Counter()
"""By file of the console, how many of its dialogs the tests below delay."""

_HOLD = """{
    const direct = (window.directFetch ??= fetch);
    window.release = null;
    window.fetch = async (url, options) => {
        if (!(%s)) return direct(url, options);
        window.fetch = direct;
        const response = await direct(url, options);
        return new Promise((resolve) => (window.release = (other) => resolve(other ?? response)));
    };
}"""


def covers(**dialogs):
    DIALOGS.update({f"{name.replace('_', '-')}.js": number for name, number in dialogs.items()})
    return lambda test: test


class SlowLink(Console):
    """A console whose browser gets the broker's answer only when the test says so."""

    def click_and_hold(self, verb, request='options.headers["X-Change-Id"]'):
        self.run(_HOLD % request)
        self.click(verb)
        self.until("!!window.release")

    def try_to_cancel(self):
        titles = self.texts("dialog[open] h2")
        self.click("Cancel")
        self.sees("cannot be cancelled")
        self.press("Escape", "Escape")
        assert self.texts("dialog[open] h2") == titles

    def delayed(self, verb, outcome=TOO_LATE, **values):
        """Submits the open dialog, tries to cancel it before the answer comes, and waits for the outcome."""
        self.until("!!document.querySelector('dialog[open]')")
        self.enter(**values)
        self.click_and_hold(verb)
        self.try_to_cancel()
        self.run("release()")
        self.sees(outcome)
        if outcome == TOO_LATE:
            self.submit("Close")
            assert self.texts("dialog") == []

    def changes(self, button, verb, row="", outcome=TOO_LATE, **values):
        self.click(button, row=row)
        self.delayed(verb, outcome, **values)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(
        tmp_path_factory.mktemp("slow"), settings=GRACE | NO_RETENTION_CHECK
    ).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture(scope="module")
def admin(broker):
    return Visitor(web_of(broker))


@pytest.fixture(scope="module")
def console(broker, tmp_path_factory):
    with SlowLink(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        browser.log_in(broker.admin)
        yield browser
        assert not browser.errors


def test_no_dialog_that_changes_something_is_left_out():
    found = Counter()
    for path in STATIC.rglob("*.js"):
        name = "namespaces.js" if path == STATIC / "quotas.js" else path.name
        if "forms.js" in (text := path.read_text()):
            found[name] += len(re.findall(r"(?<![\w.])(?<!async )(?:ask|confirm)\(", text))
    assert +found == DIALOGS + Counter({"schema-form.js": 1})  # That one only checks a schema.


@covers(tokens=3)
def test_secret_of_a_token_is_shown_and_works(console, broker):
    def status(secret):
        return web_of(broker).with_token(secret).get("/v1/whoami").status

    console.go("tokens")
    console.changes("New token", "Create", outcome=SECRET, name="till")
    console.press("Escape", "Escape")
    first = console.token()["Token"]
    assert status(first) == 200
    console.changes("Rotate", "Rotate", "till", SECRET)
    second = console.token()["Token"]
    assert (status(first), status(second)) == (401, 200)
    console.changes("Revoke", "Revoke", "till")
    assert status(second) == 401


def test_secret_is_shown_on_the_page_that_was_opened_meanwhile(console, broker):
    console.go("tokens")
    console.click("New token")
    console.enter(name="away")
    console.click_and_hold("Create")
    console.go("topics")
    console.run("release()")
    assert web_of(broker).with_token(console.token()["Token"]).get("/v1/whoami").status == 200


def test_refusal_is_shown_and_the_dialog_can_then_be_cancelled(console, kafka):
    console.go("topics")
    console.changes("New topic", "Create", outcome="already exists", name=kafka.create_topic())
    console.loses("cannot be cancelled")
    console.submit("Cancel")
    assert console.texts("dialog") == []


def test_preview_is_cancelled_at_once_and_nothing_follows(console, kafka):
    kafka.produced(topic := kafka.create_topic(), b"v")
    console.go(f"topic?name={topic}")
    console.click("Delete messages")
    console.click_and_hold("Preview", 'url.includes("/plan")')
    console.submit("Cancel")
    console.run("release()")
    console.click("Produce")
    console.sees("Produce to")
    assert len(console.texts("dialog")) == 1
    console.submit("Cancel")


@covers(users=5)
def test_users(console, broker, admin):
    console.go("users")
    console.changes("New user", "Create", outcome=SECRET, name="dana")
    first = console.secret()
    console.changes("Password", "Replace", "dana", SECRET)
    assert console.secret() != first
    console.changes("Edit", "Save", "dana", groups="night")
    console.sees("night")
    console.changes("Delete", "Delete", "dana")
    console.loses("dana")

    admin.do("POST", "/v1/users", name="heir", password=broker.admin.password)
    admin.do("POST", "/v1/roles/admin/members", members=["user:heir"])
    console.log_in(Account("heir", broker.admin.password))
    console.go("users")
    console.click("Edit", row="heir")
    console.click("May log in")
    console.click("Save")
    console.sees("Disable yourself?")
    console.delayed("Disable myself")
    console.sees("Your session has ended")
    console.log_in(broker.admin)


@covers(topics=1, topic=3, produce=1, settings=2, effects=1)
def test_topics(console, kafka):
    console.go("topics")
    console.changes("New topic", "Create", name="sales")
    console.changes("Produce", "Produce", value="sold")
    assert kafka.values("sales") == [b"sold"]
    console.go("topic?name=sales&tab=settings")
    console.changes("Change", "Save", "max.message.bytes", value="2MiB")
    console.changes("Reset", "Use the default", "max.message.bytes")
    console.click("Change", row="604800000")
    console.enter(value="30")
    console.click("Save")
    console.sees("Change retention.ms?")
    console.delayed("Change")
    console.sees("30 ms")
    console.go("topic?name=sales&tab=partitions")
    console.changes("Add partitions", "Add")
    console.sees("2 partitions")
    console.click("Delete messages")
    console.submit("Preview")
    console.delayed("Delete")
    assert kafka.fetch("sales", 1).log_start_offset == 1
    console.changes("Delete topic", "Delete", name="sales")
    assert kafka.describe_topic("sales").error_code


@covers(deleted_topics=2)
def test_deleted_topics(console, kafka, admin):
    (kept, _), (purged, _) = deleted(kafka, b"v"), deleted(kafka, b"v")
    console.go("topics")
    console.changes("Purge", "Purge", purged)
    console.changes("Restore", "Restore", kept)
    assert kafka.values(kept) == [b"v"]
    assert purged not in [each["topic"] for each in admin.get("/v1/deleted-topics")["items"]]


@covers(group=2)
def test_groups(console, kafka, admin):
    kafka.produced(topic := kafka.create_topic(), b"v")
    group = fresh("g")
    assert kafka.commit(group, topic, 1) == 0
    console.go(f"group?name={group}")
    console.click("Reset offsets")
    console.submit("Preview")
    console.delayed("Reset")
    assert admin.get("/group", group=group)["lag"] == 1
    console.changes("Delete group", "Delete")
    assert admin.ask("GET", "/group", group=group).status == 404


@covers(dead_letters=1)
@pytest.mark.parametrize("has_more", [False, True])
def test_run_of_dead_letters_says_how_many_were_sent(console, kafka, has_more):
    member = reject_all(kafka, name := queue(kafka, b"a", b"b"))
    until(lambda: member.progress()[1] == 0)
    console.go(f"dead-letters?name={name}")
    console.click("Send back")
    console.submit("Preview")
    console.click_and_hold("Send back")
    console.try_to_cancel()
    requests = len(console.requests)
    # The broker says `more` only after sending for five seconds.
    unfinished = "Response.json({counts: {sent: 2}, notes: [], stopped: null, more: true})"
    console.run(f"release({unfinished if has_more else ''})")
    console.sees("You have cancelled the run" if has_more else "The run is complete", "Sent 2")
    assert not any(url.endswith("/redrive") for url in console.requests[requests:])
    console.submit("Close")
    assert kafka.values(name) == [b"a", b"b"] * 2


@covers(roles=1, role=4, acls=2)
def test_roles_and_acls(console, admin):
    console.go("roles")
    console.changes("New role", "Create", name="clerk", permissions="topic:a consume")
    console.go("role?name=clerk")
    console.changes("Edit", "Save", permissions="topic:b consume")
    console.changes("Grant", "Grant", member="group:night")
    console.sees("topic:b", "group:night")
    console.changes("Revoke", "Revoke")
    console.sees("Nobody has this role")
    console.changes("Delete", "Delete")
    assert admin.ask("GET", "/v1/roles/clerk").status == 404
    console.go("acls")
    console.changes("New ACL", "Add ACL", principal="group:night", resource="topic:moon")
    console.changes("Remove", "Remove", "moon")
    console.loses("topic:moon")


@covers(quotas=3)
def test_quotas(console):
    console.go("quotas")
    console.changes("New quota", "Save", producer_byte_rate="90MiB")
    console.changes("Edit", "Save", producer_byte_rate="80MiB")
    console.sees("80")
    console.changes("Remove", "Remove")
    console.sees("No quotas to show")


@covers(schema_form=1, transactions=1, sessions=1)
def test_schemas_transactions_and_sessions(console, broker, kafka):
    console.go("subjects")
    console.changes("Register a schema", "Register", name="words-value", text='"string"')
    console.sees("words-value")
    producer, topic = Transactional(kafka, "stuck"), kafka.create_topic()
    assert not producer.init() and not producer.add(topic)
    console.go("transactions")
    console.changes("Abort", "Abort")
    assert producer.add(topic).name == "PRODUCER_FENCED"
    account = user_with(broker, {f"topic:{topic}": ["consume"]})
    with Client(broker.connection(account=account)):
        console.go("sessions")
        console.changes("End", "End session", account.user)
        console.loses(account.user)


@covers(tenants=1, tenant=2, namespaces=2)
def test_tenants(console):
    console.go("tenants")
    console.changes("New tenant", "Create", outcome=SECRET, name="acme")
    assert console.secret()
    if console.texts("dialog"):  # It names those who can no longer read the internal topics.
        console.submit("Close")
    console.go("tenant?name=acme")
    console.changes("Edit", "Save", networks="10.0.0.0/8")
    console.sees("10.0.0.0/8")
    console.changes("New namespace", "Create", name="prod")
    console.changes("Quotas", "Save", "acme/prod", quotas="topics=7")
    console.sees("topics 7")
    console.changes("Suspend", "Suspend")
    console.sees("suspended")
