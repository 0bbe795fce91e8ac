"""The plugin of pytest that brings the fixture `rivven_broker`. What it costs, only tests that use it pay.

A test marked `@pytest.mark.rivven(topics=["orders"])` gets a broker with these arguments of `Broker`. Tests
with the same arguments share a process, and each begins with it as it was at the start.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pytest

    from rivven.testing.broker import Broker

MARK = "rivven"


def pytest_configure(config: pytest.Config) -> None:
    """Bring the fixtures in. They are made here, since this module must import where pytest is not."""
    config.addinivalue_line("markers", f"{MARK}(**options): the broker that rivven_broker gives this test")
    config.pluginmanager.register(_fixtures(), "rivven-fixtures")


class _Pool:
    """Running brokers by what they were started with."""

    def __init__(self) -> None:
        self._brokers: dict[str, Broker] = {}

    def broker(self, options: dict[str, Any]) -> Broker:
        """One that is as at the start."""
        from rivven.testing.broker import Broker, BrokerFailed
        from rivven_client.failures import ClientFailed

        key = repr(sorted(options.items()))
        if (found := self._brokers.get(key)) is not None:
            try:
                found.reset()
                return found
            except (BrokerFailed, ClientFailed, RuntimeError):
                # An earlier test stopped it or left a consumer in a group. That must not fail this test.
                found.stop()
        found = self._brokers[key] = Broker(**options).start()
        return found

    def stop(self) -> None:
        for broker in self._brokers.values():
            broker.stop()


def _fixtures() -> ModuleType:
    import pytest

    @pytest.fixture(scope="session")
    def _rivven_brokers() -> Iterator[_Pool]:
        pool = _Pool()
        yield pool
        pool.stop()

    @pytest.fixture
    def rivven_broker(request: pytest.FixtureRequest, _rivven_brokers: _Pool) -> Broker:
        """A running Kafka broker for this test alone: `rivven_broker.bootstrap_servers`."""
        mark = request.node.get_closest_marker(MARK)
        return _rivven_brokers.broker({} if mark is None else dict(mark.kwargs))

    found = ModuleType("rivven_fixtures")  # which is what pytest looks for fixtures in
    found.__dict__.update(_rivven_brokers=_rivven_brokers, rivven_broker=rivven_broker)
    return found
