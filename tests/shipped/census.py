"""Counts the objects of a broker process whose garbage collector is off."""

import json
import signal
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.shipped.tls_engines import WITH_RUSTLS
from tests.shipped.waiting import until

AGENT = Path(__file__).with_name("census_agent.py")

ENGINES_AND_LOOPS = [
    pytest.param(("ssl", "uvloop"), id="ssl-uvloop"),
    pytest.param(("rustls", "uvloop"), id="rustls-uvloop", marks=WITH_RUSTLS),
    pytest.param(("ssl", "asyncio"), id="ssl-asyncio"),
    pytest.param(("rustls", "asyncio"), id="rustls-asyncio", marks=WITH_RUSTLS),
]

TLS_STATE = ("RustlsTransport", "SSLObject", "TlsTransport")


class Census(NamedTuple):
    """Objects by the name of their type."""

    alive: Counter
    garbage: Counter
    """Those of `alive` that only the collector would free."""


def without_collector(broker, loop, patch=""):
    """Prepare a broker that has not started. Its first census sets aside what exists then.

    `patch` is further code for `ShippedBroker.patch`.
    """
    if loop == "uvloop":
        pytest.importorskip("uvloop", reason="uvloop is not installed")
    return broker.patch(f"import os\nos.environ['RIVVEN_EVENT_LOOP'] = {loop!r}\n{AGENT.read_text()}{patch}")


def take_census(broker):
    path = broker.directory / "census.json"
    path.unlink(missing_ok=True)
    broker.signal(signal.SIGUSR2)
    broker.until(path.exists)
    found = json.loads(path.read_text())
    return Census(Counter(found["alive"]), Counter(found["garbage"]))


def wait_until_freed(broker, names, never_garbage=()):
    """Wait until no object of these types is left. Those of `never_garbage` may stay if they are in use."""
    left = {}

    def freed():
        census = take_census(broker)
        garbage = [name for name in (*names, *never_garbage) if census.garbage[name]]
        assert not garbage, census.garbage
        left.update({name: census.alive[name] for name in names})
        return not any(left.values())

    until(freed, why=lambda: left)
