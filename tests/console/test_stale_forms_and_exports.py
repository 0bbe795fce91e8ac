"""In Chromium: no form undoes a colleague's change, and a command understands what the console shows."""

import json

import pytest

from rivven.records.batch import Record, build_batch
from tests.cli.in_process import run_command
from tests.conformance.client import Client
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("forms"), settings=NO_RETENTION_CHECK).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def console(broker, tmp_path_factory):
    with Console(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.call("Emulation.setTimezoneOverride", timezoneId="Asia/Kolkata")
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        browser.log_in(broker.admin)
        yield browser


@pytest.fixture
def kafka(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def colleague(broker):
    def ask(method, path, body=None):
        answer = web_of(broker).ask(method, f"/v1{path}", body)
        assert answer.status < 300, answer.text
        return answer.json

    return ask


@pytest.fixture
def rivven(broker, tmp_path):
    login = broker.connection().librdkafka_file(tmp_path / "login.properties")
    where = ["--command-config", str(login), "--admin-url", broker.admin_url(), "--timeout", "60"]
    return lambda *words: run_command([*where, *map(str, words)]).out


def open_form(console, button, row=""):
    console.click(button, row)
    console.until("!!document.querySelector('dialog[open]')")


def is_refused(console, **values):
    console.enter(**values)
    console.click("Save")
    console.sees("somebody else has changed this")
    console.click("Cancel")


def may_read(*resources):
    return {"permissions": [{"resource": each, "actions": ["consume"]} for each in resources]}


def test_role_form_does_not_grant_a_revoked_right_again(console, colleague):
    colleague(
        "POST", "/roles", {"name": "analysts", **may_read("topic:a", "topic:b", 'group:the "night" shift')}
    )
    console.go("role?name=analysts")
    open_form(console, "Edit")
    colleague("PUT", "/roles/analysts", may_read("topic:a", 'group:the "night" shift'))
    is_refused(console, description="Stale")
    kept = may_read('group:the "night" shift')
    colleague("PUT", "/roles/analysts", kept)
    console.click("Edit")
    console.submit("Save", description="Fresh")
    stored = colleague("GET", "/roles/analysts")
    assert (stored["description"], stored["permissions"]) == ("Fresh", kept["permissions"])


def test_role_form_reads_every_word_after_the_resource_as_an_action(console, colleague):
    console.go("roles")
    open_form(console, "New role")
    console.enter(name="billing", permissions="group:bill")
    console.click("Create")
    console.sees("not a resource followed by its actions")
    console.submit("Create", permissions="group:bill join describe")
    stored = colleague("GET", "/roles/billing")["permissions"]
    assert stored == [{"resource": "group:bill", "actions": ["join", "describe"]}]


def test_quota_form_keeps_what_a_colleague_has_set(console, colleague):
    entity = {"client-id": "loader"}
    colleague("POST", "/quotas", {"entity": entity, "values": {"producer_byte_rate": 2 << 20}})
    console.go("quotas")
    open_form(console, "Edit", "loader")
    lowered = {"producer_byte_rate": 1024, "consumer_byte_rate": 2048}
    colleague("POST", "/quotas", {"entity": entity, "values": lowered})
    console.submit("Save", request_percentage="50")
    [stored] = colleague("GET", "/quotas")["items"]
    assert stored["values"] == lowered | {"request_percentage": 50}


def test_tenant_and_namespace_forms_are_refused_after_a_colleague_s_change(console, colleague):
    colleague("POST", "/tenants", {"name": "acme", "invite": True})
    console.go("tenant?name=acme")
    open_form(console, "Edit")
    colleague("PATCH", "/tenants/acme", {"networks": ["10.0.0.0/8"]})
    is_refused(console, quotas="topics=5")
    console.click("Edit")
    console.submit("Save", quotas="topics=5")
    stored = colleague("GET", "/tenants/acme")
    assert (stored["networks"], stored["quotas"]) == (["10.0.0.0/8"], {"topics": 5})

    console.sees("10.0.0.0/8")
    open_form(console, "Quotas", "acme/default")
    colleague("PATCH", "/tenants/acme/namespaces/default", {"quotas": {"partitions": 7}})
    is_refused(console, quotas="partitions=9")
    console.sees("partitions 7")
    console.click("Quotas", "acme/default")
    console.submit("Save", quotas="partitions=8")
    assert colleague("GET", "/namespaces")["items"][0]["quotas"] == {"partitions": 8}


def test_export_of_the_newest_first_replays_to_the_same_state(console, kafka, rivven, tmp_path):
    topic, copy, values = kafka.create_topic(), kafka.create_topic(), [b"created", b"paid", None]
    kafka.produced(topic, *values, keys=[b"order-1"] * 3)
    console.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    console.go(f"topic?name={topic}")
    console.click("Export JSON lines")
    file = tmp_path / f"{topic}.jsonl"
    until(lambda: file.exists() and file.stat().st_size)
    rivven("produce", copy, "--json", "--file", file)
    assert kafka.values(copy) == values


def test_times_name_their_zone_and_a_command_reads_them_as_the_same_moment(console, kafka, rivven):
    topic, start = kafka.create_topic(), 1_700_000_000_000
    records = [Record(hour, start + hour * 3_600_000, None, b"%d" % hour) for hour in range(8)]
    assert kafka.produce(topic, build_batch(records)).error_code == 0
    console.go(f"topic?name={topic}&start=time&time=2023-11-15T04:43:20")
    console.sees("Time (Asia/", "7 messages")
    shown = console.texts("td[data-title=Time]")[0]
    assert shown == "2023-11-15 04:43:20 +05:30"
    assert rivven("consume", topic, "--since", shown, "--exit-at-end").split() == [*"1234567"]


def test_search_finds_escaped_text_and_tells_of_an_open_transaction(console, kafka, rivven):
    def search(**fields):
        console.enter(**fields)
        console.click("Search")
        console.settle()
        return console.texts("button.row")

    topic, escaped = kafka.create_topic(), json.dumps({"name": "Müller"})
    producer = Transactional(kafka)
    assert producer.init() == producer.send(topic, b"pending") == 0
    kafka.produced(topic, escaped.encode())
    console.go(f"topic?name={topic}")
    console.sees("An open transaction holds back", "from offset 0", "Nothing found before")
    assert producer.end() == 0
    until(lambda: search(text="Müller") == ["1"] and "open transaction" not in console.text())
    assert search(text="", field="name = 'Müller'") == ["1"]
    assert (
        rivven("consume", topic, "--from-beginning", "--exit-at-end", "--grep", "Müller").strip() == escaped
    )
