"""A real broker in tests: the fixture `rivven_broker` of pytest, or `Broker` with anything else.

    with Broker(topics=["orders"]) as broker:
        ...  # clients connect to broker.bootstrap_servers

Importing this package imports neither the broker nor a client, and does not require pytest.
"""

from __future__ import annotations

from rivven.testing.broker import Broker, BrokerFailed

__all__ = ["Broker", "BrokerFailed"]
