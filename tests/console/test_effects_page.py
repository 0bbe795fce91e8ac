"""The console says what a change of a topic would destroy or skip, before it makes the change."""

import pytest

from tests.conformance.client import Client, now_ms
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.tenants import api_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

DAY_MS = 86_400_000


def test_console_shows_the_effects_of_a_change_before_it_asks(tmp_path):
    (tmp_path / "chromium").mkdir()
    with (
        ShippedBroker(tmp_path / "broker", settings=NO_RETENTION_CHECK) as broker,
        Client(broker.connection()) as kafka,
        Console(tmp_path / "chromium", broker.pki.certificate) as console,
    ):
        kafka.create_topic("sales", retention_ms=str(14 * DAY_MS))
        kafka.produced("sales", *[b"v"] * 5, timestamps=[now_ms() - 9 * DAY_MS] * 3 + [now_ms() - DAY_MS] * 2)
        assert kafka.commit("billing", "sales", 1) == 0
        console.url = f"{broker.admin_url()}/console"
        console.open(console.url)
        console.sees("Log in")
        console.log_in(broker.admin)
        change_retention(console, Visitor(web_of(broker)), api_of(broker))

        console.click("Delete messages")
        console.submit("Preview")
        console.sees("The group billing skips up to 4 unread records of sales.")
        console.submit("Cancel")
        console.click("Delete topic")
        console.sees("The topic sales is deleted with up to 5 records.")
        console.submit("Cancel")

        console.go("topics")
        console.click("New topic")
        console.enter(**{"name": "brief", "retention.ms": "30"})
        console.click("Create")
        console.sees("keeps records for only 30 ms")
        assert kafka.describe_topic("brief").error_code
        console.submit("Create it anyway")
        assert not kafka.describe_topic("brief").error_code
        assert not console.errors


def change_retention(console, visitor, operator):
    def retention():
        return next(
            each["value"]
            for each in visitor.get("/topics/sales")["settings"]
            if each["name"] == "retention.ms"
        )

    console.go("topic?name=sales&tab=settings")
    console.click("Reset", row="retention.ms")
    console.sees("may lose up to 3 records now", "from 14 d to 7 d")
    console.submit("Cancel")
    console.click("Change", row="1209600000")
    console.enter(value="30")
    console.click("Save")
    console.sees("may lose up to 5 records now", "from 14 d to 30 ms")
    console.click("Cancel")
    console.loses("may lose")
    assert retention() == str(14 * DAY_MS)
    console.enter(value="8d")
    console.click("Save")
    console.sees("may lose up to 3 records now")
    console.submit("Change")
    console.sees("8 days")
    assert retention() == str(8 * DAY_MS)

    # Somebody else's value stays, although the form has the earlier one.
    console.click("Change", row=str(8 * DAY_MS))
    console.sees("Milliseconds, or with a unit")
    operator.patch("/v1/topics/sales", {"settings": {"retention.ms": "3d"}})
    console.submit("Save")
    console.sees("3 days")
    assert retention() == str(3 * DAY_MS)
