"""The pytest plugin that provides the fixture `rivven_broker`. It costs nothing for tests that do not use it.

A test marked `@pytest.mark.rivven(topics=["orders"])` gets a broker with these arguments of `Broker`. Tests
with the same arguments share a process, which is reset before each test. The fixtures of wider scopes have
brokers of their own, which are not reset. No test with one of these fixtures finds the default profile.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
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
    config.pluginmanager.register(_fixtures(), "rivven-fixtures")
    config.pluginmanager.register(_hiding_of_defaults(config), "rivven-defaults")
    config.add_cleanup(_launcher.clear)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Starts the launcher early, so that it imports the broker while pytest collects and runs tests."""
    if _launcher or item.config.option.collectonly or sys.platform == "win32":
        return
    if _uses_a_broker(item):
        _launcher.append(running_launcher())


def _uses_a_broker(item: pytest.Item) -> bool:
    return any(name.startswith("rivven_broker") for name in _fixtures_of(item))


def _fixtures_of(item: pytest.Item) -> Sequence[str]:
    return getattr(item, "fixturenames", ())


def _hiding_of_defaults(config: pytest.Config) -> object:
    """Returns the hooks that say when the user's default brokers are hidden.

    They are wrappers of the older kind, because this plugin also loads in the pytest of Debian 12.
    """
    import pytest

    defaults = OwnDefaults(config.invocation_params.dir, config.rootpath)
    defaults.note_environment()
    beside_a_broker: set[str] = set()

    class Hooks:
        def pytest_collection_finish(self, session: pytest.Session) -> None:
            defaults.note_environment()  # The application's imports may have loaded a file such as .env.
            for item in filter(_uses_a_broker, session.items):
                beside_a_broker.update(_fixtures_of(item))

        @pytest.hookimpl(hookwrapper=True)
        def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
            """Surrounds all fixtures of a test, because the user's own may connect before ours is set up."""
            if _uses_a_broker(item):
                defaults.hold(item)
            yield
            defaults.release(item)

        @pytest.hookimpl(hookwrapper=True)
        def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Iterator[None]:
            is_a_broker = fixturedef.argname.startswith("rivven_broker")
            # An earlier test may set up a client that it shares with a test that has a broker.
            is_shared = fixturedef.scope != "function" and fixturedef.argname in beside_a_broker
            if is_a_broker or is_shared:
                defaults.hold(fixturedef)
            yield
            if is_a_broker:  # Any test may ask for it by `getfixturevalue`, and pytest would not tell us.
                fixturedef.addfinalizer(lambda: defaults.release(fixturedef))
            else:
                defaults.release(fixturedef)

    return Hooks()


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


def _fixtures() -> ModuleType:
    import pytest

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
