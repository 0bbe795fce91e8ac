"""Both event loops for the tests that depend on their transports."""

from __future__ import annotations

import asyncio
import importlib.util
from collections.abc import Callable

import pytest

ABOUT_TRANSPORTS = ("test_server.py", "test_tls_without_data.py")


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    factories = {"asyncio": asyncio.new_event_loop}
    if item.path.name in ABOUT_TRANSPORTS and importlib.util.find_spec("uvloop"):
        import uvloop

        factories["uvloop"] = uvloop.new_event_loop
    return factories
