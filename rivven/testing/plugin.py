"""The pytest plugin that provides the fixture `rivven_broker`. It costs nothing for tests that do not use it.

A test marked `@pytest.mark.rivven(topics=["orders"])` gets a broker with these arguments of `Broker`. Tests
with the same arguments share a process, which is reset before each test. The fixtures of wider scopes have
brokers of their own, which are not reset. No test with one of these fixtures finds the default profile.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, suppress
from types import ModuleType
from typing import TYPE_CHECKING, Any

from rivven import NEEDS_WSL
from rivven.testing.own_defaults import OwnDefaults
from rivven.testing.processes import running_launcher

if TYPE_CHECKING:
    import pytest

    from rivven.testing.broker import Broker

MARK = "rivven"

_launcher: list[object] = []
"""Keeps the process that forks test brokers running until pytest ends."""


def pytest_configure(config: pytest.Config) -> None:
    """Registers the fixtures. They are built here, since this module must import without pytest."""
    config.addinivalue_line("markers", f"{MARK}(**options): the broker that rivven_broker gives this test")
    defaults = OwnDefaults(config.invocation_params.dir, config.rootpath)
    config.pluginmanager.register(_fixtures(defaults), "rivven-fixtures")
    config.add_cleanup(_launcher.clear)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Starts the launcher early, so that it imports the broker while pytest collects and runs tests."""
    if _launcher or item.config.option.collectonly or sys.platform == "win32":
        return
    if _uses_a_broker(item):
        _launcher.append(running_launcher())


def _uses_a_broker(item: pytest.Item) -> bool:
    return any(name.startswith("rivven_broker") for name in getattr(item, "fixturenames", ()))


class _Pool:
    """The running test brokers, keyed by their arguments, so that tests can share them."""

    def __init__(self) -> None:
        self._brokers: dict[str, Broker] = {}

    def broker(self, options: dict[str, Any]) -> Broker:
        """Returns a test broker with these arguments in its initial state, either reset or newly started."""
        from rivven.testing.broker import Broker, BrokerFailed
        from rivven_client.failures import ClientFailed

        key = repr(sorted(options.items()))
        if (found := self._brokers.get(key)) is not None:
            with suppress(BrokerFailed, ClientFailed, RuntimeError):
                if not found.reset():
                    return found
            # An earlier test stopped it, or left a consumer that would join again. This test must not notice.
            found.stop()
        found = self._brokers[key] = Broker(**options).start()
        return found

    def stop(self) -> None:
        for broker in self._brokers.values():
            broker.stop()


def _fixtures(defaults: OwnDefaults) -> ModuleType:
    import pytest

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
        """Surrounds all fixtures of a test, because the user's own may connect before ours is set up."""
        try:
            if _uses_a_broker(item):
                defaults.hide()
            return (yield)
        finally:
            defaults.restore()

    def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any]) -> None:
        """Covers a test that asks for a fixture only while it runs, by `getfixturevalue`."""
        if fixturedef.argname.startswith("rivven_broker"):
            defaults.hide()

    def skip_on_windows() -> None:
        if sys.platform == "win32":
            pytest.skip(NEEDS_WSL)

    @pytest.fixture(scope="session")
    def _rivven_brokers() -> Iterator[_Pool]:
        skip_on_windows()
        pool = _Pool()
        yield pool
        pool.stop()

    @pytest.fixture
    def rivven_broker(request: pytest.FixtureRequest, _rivven_brokers: _Pool) -> Broker:
        """A running Kafka broker for this test alone: `rivven_broker.bootstrap_servers`."""
        return _rivven_brokers.broker(_options(request))

    @pytest.fixture(scope="session")
    def rivven_broker_factory() -> Iterator[Callable[..., Broker]]:
        """Starts a Kafka broker with the arguments of `Broker`. It runs until the session ends."""
        from rivven.testing.broker import Broker

        skip_on_windows()
        with ExitStack() as running:
            yield lambda **options: running.enter_context(Broker(**options))

    def shared(request: pytest.FixtureRequest) -> Iterator[Broker]:
        """A running Kafka broker that the tests of this scope share. It is not reset between them."""
        from rivven.testing.broker import Broker

        skip_on_windows()
        with Broker(**_options(request)) as broker:
            yield broker

    found = ModuleType("rivven_fixtures")  # pytest discovers fixtures in modules.
    found.__dict__.update(
        pytest_runtest_protocol=pytest_runtest_protocol,
        pytest_fixture_setup=pytest_fixture_setup,
        _rivven_brokers=_rivven_brokers,
        rivven_broker=rivven_broker,
        rivven_broker_factory=rivven_broker_factory,
    )
    for scope in ("class", "module", "session"):
        name = f"rivven_broker_{scope}"
        found.__dict__[name] = pytest.fixture(shared, scope=scope, name=name)
    return found


def _options(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Returns the `Broker` arguments from the closest `rivven` mark."""
    mark = request.node.get_closest_marker(MARK)
    return {} if mark is None else dict(mark.kwargs)
