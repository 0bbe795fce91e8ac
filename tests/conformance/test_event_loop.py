"""RIVVEN_EVENT_LOOP: the loops a broker runs on, and the word it does not know."""

from __future__ import annotations

import importlib.util
from pathlib import Path

import pytest

from tests.conformance.client import Client
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker

pytestmark = pytest.mark.slow

VARIABLE = "RIVVEN_EVENT_LOOP"
DEFAULT = "uvloop" if importlib.util.find_spec("uvloop") else "asyncio"


@pytest.mark.parametrize(("asked", "taken"), [("", DEFAULT), ("asyncio", "asyncio")])
def test_broker_reports_which_event_loop_it_runs_on(
    own_directory: Path, asked: str, taken: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, asked)
    with ShippedBroker(own_directory) as broker:
        assert broker.ready["event_loop"] == taken
        with Client(broker.connection()) as client:
            topic = client.create_topic()
            client.produced(topic, b"one")
            assert client.values(topic) == [b"one"]


def test_unknown_event_loop_name_is_refused_in_one_line(
    own_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, "trio")
    with pytest.raises(BrokerDidNotStart, match="exit code 3"):
        ShippedBroker(own_directory).start()
    log = (own_directory / "broker.log").read_text()
    assert log == (
        f"rivven: {VARIABLE}: there is no event loop 'trio'\n"
        f"  hint: set {VARIABLE} to asyncio or uvloop, or unset it\n"
    )
