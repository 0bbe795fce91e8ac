"""One test authority for all listeners of these tests, and both event loops for what depends on theirs."""

from __future__ import annotations

import asyncio
import importlib.util
from collections.abc import Callable

import pytest

from tests.shipped.pki import Pki, make_pki

ABOUT_TRANSPORTS = ("test_server.py", "test_tls_without_data.py")


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    factories = {"asyncio": asyncio.new_event_loop}
    if item.path.name in ABOUT_TRANSPORTS and importlib.util.find_spec("uvloop"):
        import uvloop

        factories["uvloop"] = uvloop.new_event_loop
    return factories


@pytest.fixture(scope="session")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    return make_pki(tmp_path_factory.mktemp("admin-pki") / "pki")
