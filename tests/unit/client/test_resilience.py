"""Repeats end with their budget, and an open circuit lets one call find out whether the cluster is back."""

import pytest

from rivven_client import CircuitOpen, Unavailable, resilience


def down():
    raise Unavailable("down")


def test_client_retries_end_when_the_retry_budget_is_used_up(monkeypatch):
    monkeypatch.setattr(resilience, "FIRST_WAIT_S", 0)
    policy = resilience.Resilience(failures_max=1000, open_s=0)
    for _ in range(2):
        with pytest.raises(Unavailable, match="down"):
            policy.call_with_retries(down, 60)
        assert policy.repeats == resilience.BUDGET


def test_one_successful_call_closes_the_open_circuit_breaker():
    policy = resilience.Resilience(failures_max=1, open_s=0)
    with pytest.raises(Unavailable), policy.attempt():
        down()
    assert policy.state == "open"
    with policy.attempt(), pytest.raises(CircuitOpen):
        policy.call_with_retries(down, 60)
    assert policy.state == "closed"


def test_earlier_call_that_ends_during_a_probe_lets_no_second_probe_in():
    policy = resilience.Resilience(failures_max=1, open_s=0)
    earlier = policy.attempt()
    earlier.__enter__()
    with pytest.raises(Unavailable), policy.attempt():
        down()
    with policy.attempt():
        earlier.__exit__(TimeoutError, TimeoutError(), None)
        with pytest.raises(CircuitOpen), policy.attempt():
            pass
