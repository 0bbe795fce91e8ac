"""New connections: networks, an address's own rate, and the rate of all together."""

import pytest

from rivven.rights.allowed_networks import AllowedNetworks
from rivven.rights.connection_throttle import ConnectionThrottle, CreationRate
from rivven.rights.quotas import CONNECTIONS, Quotas, RequestRates


def arrivals(*, networks: AllowedNetworks | None = None, rate: int = 1000) -> ConnectionThrottle:
    table = {(("ip", "10.0.0.1"),): {CONNECTIONS: 1.0}}
    quotas = Quotas(lambda: (1, table), RequestRates())
    return ConnectionThrottle(networks or AllowedNetworks([]), quotas, CreationRate(rate))


def test_only_allowed_networks_may_connect_and_the_refusal_names_the_settings() -> None:
    rules = arrivals(networks=AllowedNetworks([["10.0.0.0/8"]]))
    assert rules.refusal("10.0.0.1") is None
    assert "allowed_cidrs" in str(rules.refusal("192.0.2.1"))


def test_address_above_its_connection_rate_is_delayed_and_others_are_not() -> None:
    rules = arrivals()
    assert rules.hold("10.0.0.1", now=0) == 0
    assert rules.hold("10.0.0.1", now=0) == pytest.approx(1.0)
    assert rules.hold("10.0.0.2", now=0) == 0


def test_accepting_pauses_while_the_total_connection_rate_is_exceeded() -> None:
    rules = arrivals(rate=2)
    assert [rules.pause(now=0) for _ in range(3)] == [0, 0, pytest.approx(0.5)]
    assert rules.pause(now=2) == 0


def test_held_connections_are_reported_once_a_minute() -> None:
    rules = arrivals()
    assert [second for second in range(150) if rules.may_log_delay(second)] == [0, 60, 120]
