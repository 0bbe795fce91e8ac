"""In Chromium: a write without an answer, and a list that ends or is cut, claim only what is so."""

import re
import socket
import threading
from contextlib import contextmanager, suppress

import pytest

from rivven.records.batch import Record, build_batch
from tests.architecture.source import ROOT
from tests.conformance.client import Client, fresh, now_ms, read_all
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import queue, reject_all
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import user_with
from tests.shipped.relay import Relay
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

STATIC = ROOT / "rivven/http/console/static"
IN_DOUBT = "may have been carried out"


class FaultyLink(Console):
    """A console whose browser can lose an answer that the broker has already sent."""

    held = None

    def _next(self):
        message = super()._next()
        if message.get("method") == "Fetch.requestPaused":
            self.held = message["params"]["requestId"]
        return message

    @contextmanager
    def losing_the_answer(self, route, proxy_status=None):
        self.held = None
        self.call("Fetch.enable", patterns=[{"urlPattern": f"*/api{route}", "requestStage": "Response"}])
        yield
        until(lambda: self.run("true") and self.held)
        if proxy_status:
            self.call("Fetch.fulfillRequest", requestId=self.held, responseCode=proxy_status, body="")
        else:
            self.call("Fetch.failRequest", requestId=self.held, errorReason="ConnectionReset")
        self.call("Fetch.disable")


class BreakingRelay(Relay):
    """Once armed, it closes the connection of the next large request as soon as the broker answers."""

    LARGE = 5_000

    def __init__(self, url):
        super().__init__(url)
        self.armed, self._doomed = threading.Event(), None

    def _pump(self, source, sink):
        with suppress(OSError), source:
            while (data := source.recv(65_536)) and source is not self._doomed:
                if self.armed.is_set() and len(data) > self.LARGE and source.getsockname()[1] == self._port:
                    self.armed.clear()
                    self._doomed = sink
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("lists"), settings=NO_RETENTION_CHECK).unharmed() as broker:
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
    with FaultyLink(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        browser.log_in(broker.admin)
        yield browser
        assert not browser.errors


def dead_letters(kafka, number):
    name = queue(kafka, *[b"job"] * number)
    member = reject_all(kafka, name)
    until(lambda: member.progress()[1] == 0)
    return name


@pytest.mark.parametrize("proxy_status", [None, 504])
def test_produce_without_an_answer_may_have_been_carried_out(console, kafka, proxy_status):
    topic = kafka.create_topic()
    console.go(f"topic?name={topic}")
    console.click("Produce")
    console.enter(value="once")
    with console.losing_the_answer("/topics/*/messages", proxy_status):
        console.click("Produce")
    console.sees("The broker does not answer", IN_DOUBT)
    assert kafka.values(topic) == [b"once"]
    console.click("Cancel")

    with console.losing_the_answer("/topics/*/search", proxy_status):
        console.click("Search")
    console.sees("The broker does not answer")
    assert IN_DOUBT not in console.text()


def test_write_that_the_browser_repeats_on_a_new_connection_is_carried_out_once(broker, kafka, tmp_path):
    topic, value = kafka.create_topic(), "x" * BreakingRelay.LARGE
    with BreakingRelay(broker.admin_url()) as relay, Console(tmp_path, broker.pki.certificate) as console:
        console.open(relay.url.replace("http://127.0.0.1", "https://localhost") + "/console/")
        console.sees("Log in")
        console.log_in(broker.admin)
        console.go(f"topic?name={topic}")
        console.click("Produce")
        console.enter(value=value)
        relay.armed.set()
        console.click("Produce")
        console.until("/Stored in|carried out/.test(document.body.innerText)")
        assert len(until(lambda: read_all(kafka.fetch(topic, 0).records))) == 1
        assert IN_DOUBT in console.text()
        console.submit("Produce")  # A second click is a new request.
        assert len(read_all(kafka.fetch(topic, 0).records)) == 2


def test_send_back_without_an_answer_shows_no_count(console, kafka):
    name = dead_letters(kafka, 3)
    console.go(f"dead-letters?name={name}")
    console.click("Send back")
    console.submit("Preview")
    console.sees("Would be sent 3")
    with console.losing_the_answer("/group/redrive"):
        console.click("Send back")
    console.sees("The run has stopped", IN_DOUBT)
    assert "Sent" not in console.text() and kafka.values(name, 3) == [b"job"] * 3
    console.click("Close")


def test_saved_role_is_no_failure_if_it_cannot_be_read_again(console, admin):
    admin.do("POST", "/v1/roles", name="clerk", permissions=[{"resource": "topic:a", "actions": ["consume"]}])
    console.go("role?name=clerk")
    console.click("Edit")
    console.enter(description="Saved")
    console.run("""window.realFetch = fetch;
        window.fetch = (url, options) =>
            options.method === "GET" ? Promise.reject() : realFetch(url, options)""")
    try:
        console.submit("Save")
        console.sees("Saved, but this page is out of date")
    finally:
        console.run("window.fetch = realFetch")


def test_no_page_changes_anything_past_the_function_that_reports_a_lost_answer():
    past = {path.name for path in STATIC.rglob("*.js") if re.search(r"\b(fetch|request)\(", path.read_text())}
    assert past == {"api.js", "sso.js"}


def test_empty_later_page_does_not_say_that_no_letters_are_waiting(console, kafka):
    console.go(f"dead-letters?name={dead_letters(kafka, 50)}")
    console.click("Next")
    console.sees("The list has ended before this page")
    assert "No dead letters" not in console.text()
    console.click("Previous")
    console.until("document.querySelectorAll('tbody tr').length === 50")


def test_message_list_and_its_export_say_what_they_have_dropped(console, kafka, tmp_path):
    topic = kafka.create_topic()
    kafka.produced(topic, *[b"m"] * 1030)
    console.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    console.go(f"topic?name={topic}")
    for shown in range(100, 1001, 50):
        console.click("Load more")
        console.until(f"document.querySelectorAll('tbody tr').length === {shown}")
    assert "no longer listed" not in console.text()
    console.click("Load more")
    console.sees("the first 30 are no longer listed or exported")
    console.click("Export JSON lines")
    console.sees("Exported 1,000 messages. Left out, because the list was full: 30.")


def test_denials_say_that_older_ones_are_left_out(console, broker):
    for _ in range(3):  # A node keeps 200 denials of each principal, and an answer has 500.
        with Client(broker.connection(account=user_with(broker, {"group:g": ["describe"]}))) as guest:
            assert all(topic.error_code for topic in guest.metadata(*map(str, range(170))).topics)
    console.go("denials")
    console.sees("Older denials are left out")


def test_field_says_when_it_cannot_read_its_condition(console, kafka):
    topic = kafka.create_topic()
    kafka.produced(topic, b'{"status": "paid", "total": 120}')
    console.go(f"topic?name={topic}")
    for condition, said in [
        ("status = paid and total > 100", "only one condition is possible"),
        ("status: paid", "the condition has no operator"),
        ("$.status = paid", "write the field as in items.0.sku"),
        ("status = paid", "1 message · 1 searched"),
    ]:
        console.enter(field=condition)
        console.click("Search")
        console.sees(said)
        assert "No messages found" not in console.text()


def test_messages_and_searches_for_them_keep_their_spaces(console, kafka):
    topic = kafka.create_topic()
    assert kafka.produce(topic, bytes(build_batch([Record(0, now_ms(), b"k", b"v")]))).error_code == 0
    console.go(f"topic?name={topic}")
    console.click("Produce")
    console.click("Add header")
    console.submit("Produce", key=" k ", value=" v ", header=" h ", header_value=" x ")
    [record] = [each for each in read_all(kafka.fetch(topic, 0).records) if each.offset == 1]
    assert (record.key, record.value, list(record.headers)) == (b" k ", b" v ", [(" h ", b" x ")])
    for search in {"key": " k "}, {"text": " v "}:
        console.go(f"topic?name={topic}")
        console.enter(**search)
        console.click("Search")
        console.sees("1 message ·")
        assert console.texts("tbody button") == ["1"]


def test_reset_of_offsets_does_not_create_a_deleted_group_again(console, kafka, admin):
    topic, group = kafka.create_topic(), fresh()
    kafka.produced(topic, b"one")
    until(lambda: kafka.commit(group, topic, 1) == 0)
    console.go(f"group?name={group}")
    console.click("Reset offsets")
    console.submit("Preview")
    admin.do("DELETE", "/group", group=group)
    console.click("Reset")
    console.sees("There is no such group")
    assert admin.ask("GET", "/group", group=group).status == 404
    console.click("Cancel")
