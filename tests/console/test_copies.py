"""Who is offered "Produce a copy". A copy stores what the page shows, so that must be the record itself."""

import pytest

from rivven.records.batch import Record, build_batch
from tests.conformance.client import Client, now_ms, read_all
from tests.console.pages import Console
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

COPY = "Produce a copy"
MASKED_ON = {"customers": "read", "leads": "write"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker")).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(broker):
    rules = [
        {
            "name": topic,
            "topics": [topic],
            "type": "MaskField",
            "config": {"fields": ["credit"], "key": "clear", "when": when},
        }
        for topic, when in MASKED_ON.items()
    ]
    record = Record(0, now_ms(), b"ann", b'{"plan":"gold","credit":250}', [("source", b"billing")])
    with Client(broker.connection()) as kafka:
        for topic in MASKED_ON:
            kafka.create_topic(topic)
        api_of(broker).put("/v1/rules", {"rules": rules})
        for topic in MASKED_ON:
            assert kafka.produce(topic, build_batch([record])).error_code == 0
        yield kafka


@pytest.fixture(scope="module")
def users(broker):
    topics = {f"topic:{topic}": ["produce", "consume"] for topic in MASKED_ON}
    return {
        "admin": broker.admin,
        "masked": user_with(broker, topics),
        "unmasked": user_with(broker, topics | {"rule:customers": ["unmask"]}),
        "masked operator": user_with(broker, topics | {"cluster": ["alter"]}),
    }


@pytest.fixture(scope="module")
def console(broker, kafka, tmp_path_factory):
    with Console(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as console:
        console.open(f"{broker.admin_url()}/console")
        console.sees("Log in")
        yield console
        assert not console.errors


@pytest.fixture
def open_first_message(console, users):
    def open_it(topic, user, view_as):
        console.log_in(users[user])
        console.go(f"topic?name={topic}" + (f"&reader={users[view_as].user}" if view_as else ""))
        console.click("0")
        console.sees("Partition 0, offset 0", "gold")

    yield open_it
    console.run("document.querySelector('dialog[open]')?.close()")


@pytest.mark.parametrize(
    ("user", "view_as"), [("masked", None), ("admin", "masked"), ("masked operator", "unmasked")]
)
def test_console_offers_no_copy_of_a_masked_view(console, kafka, open_first_message, user, view_as):
    open_first_message("customers", user, view_as)
    assert "250" not in "".join(console.texts("dialog pre"))
    assert COPY not in console.text()

    console.click("Close")
    console.click("Produce")
    console.submit("Produce", key="bob", value='{"plan":"free"}')
    assert read_all(kafka.fetch("customers", 0).records)[-1].key == b"bob"


@pytest.mark.parametrize(
    ("topic", "user", "view_as"),
    [
        ("customers", "unmasked", None),
        ("customers", "admin", "unmasked"),
        ("leads", "masked", None),
        ("leads", "admin", "masked"),
    ],
)
def test_console_copies_a_record_that_it_shows_as_it_is_stored(
    console, kafka, open_first_message, topic, user, view_as
):
    before = read_all(kafka.fetch(topic, 0).records)
    open_first_message(topic, user, view_as)
    console.click(COPY)
    console.sees(f"Produce to {topic}")
    console.submit("Produce")
    original, copy = before[0], read_all(kafka.fetch(topic, 0).records)[len(before)]
    assert (copy.key, copy.value, list(copy.headers)) == (
        original.key,
        original.value,
        list(original.headers),
    )
