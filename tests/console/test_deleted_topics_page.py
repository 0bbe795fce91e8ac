"""A deletion is undone in a browser."""

import pytest

from tests.conformance.client import Client
from tests.conformance.deleting import GRACE, deleted
from tests.console.pages import Console
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.registry import user_with

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


def test_console_lists_restores_and_purges_a_deleted_topic(tmp_path):
    with ShippedBroker(tmp_path / "broker", settings=GRACE) as broker, Client(broker.connection()) as client:
        for name in "orders", "scratch":
            deleted(client, b"x", name=name)
        (tmp_path / "chromium").mkdir()
        with Console(tmp_path / "chromium", broker.pki.certificate) as console:
            console.url = f"{broker.admin_url()}/console"
            console.open(console.url)
            console.sees("Log in")
            console.log_in(broker.admin)
            console.go("topics")
            console.click("Purge", row="scratch")
            console.submit("Purge")
            console.loses("scratch")
            console.click("Restore", row="orders")
            console.enter(name="orders back")
            assert console.run("document.querySelector('dialog [name=name]').validity.patternMismatch")
            user_with(broker, {"topic:public": ["consume"]})
            console.enter(name="public")
            console.click("Restore")
            console.sees("restore it with “Restore even if somebody gains access”")
            console.submit("Restore", name="orders-back ")
            console.click("Delete topic")
            console.sees("It can be restored for 1 hour")
        assert client.values("orders-back") == [b"x"]
