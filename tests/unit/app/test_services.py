"""The stops that features register."""

from __future__ import annotations

import asyncio
import socket
from functools import partial

import pytest

from rivven.app.broker import Broker
from rivven.app.services import Services, Stage
from rivven.config.load import load
from rivven.core.start_failures import StartFailed
from tests.shipped.broker import ShippedBroker


@pytest.fixture
def config(tmp_path):
    """Of a broker without a user, whose start fails when the metadata is open."""
    return load(ShippedBroker(tmp_path, protocols=("sasl_plaintext",)).config_path, {})


async def test_shutdown_hooks_run_once_by_stage_in_reverse_registration_order(config):
    services, stopped = Services(config, None), []

    async def slowly(name):
        await asyncio.sleep(0)
        stopped.append(name)

    async def background():
        try:
            await asyncio.Event().wait()
        finally:
            stopped.append("task")

    services.tasks.spawn(background(), "background")
    services.on_stop(Stage.DATA, partial(stopped.append, "data"))
    services.on_stop(Stage.CONNECTIONS, partial(stopped.append, "connections"))
    services.on_stop(Stage.WORK, partial(stopped.append, "earlier work"))
    services.on_stop(Stage.WORK, partial(slowly, "later work"))
    await services.stop()
    await services.stop()
    assert stopped == ["connections", "later work", "earlier work", "task", "data"]


async def test_failed_start_releases_the_resources_it_acquired(config):
    for _ in range(2):  # The second start would find the data directory locked.
        broker = Broker(config)
        assert not broker.services.health()["healthy"]
        with pytest.raises(StartFailed, match="user"):
            await broker.start()
        port = broker.services.network.bound_port()
        await broker.abort()
        socket.create_server(("127.0.0.1", port)).close()
