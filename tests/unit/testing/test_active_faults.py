"""Which fault a request meets, and how often."""

from __future__ import annotations

from rivven.testing.active_faults import FaultInForce, FaultKind, FaultsInForce

PRODUCE, FETCH = 0, 1


def test_latest_matching_injected_fault_applies_until_it_is_used_up() -> None:
    faults = FaultsInForce()
    assert faults.apply_to_request(FaultKind.ERROR, PRODUCE) == 0
    always = faults.begin(FaultInForce(FaultKind.ERROR, 6))
    twice = faults.begin(FaultInForce(FaultKind.ERROR, 7, api=PRODUCE, times=2))
    assert [faults.apply_to_request(FaultKind.ERROR, api) for api in (PRODUCE, FETCH, PRODUCE, PRODUCE)] == [
        7,
        6,
        7,
        6,
    ]
    assert faults.apply_to_request(FaultKind.DELAY, PRODUCE) == 0
    assert faults.numbers() == [twice, always]
    assert (faults.end(twice).met, faults.end(always).met) == (2, 2)
    assert faults.end(always) is None
    assert not faults.has(FaultKind.ERROR, PRODUCE)


def test_injected_connection_fault_is_found_without_an_api_key() -> None:
    faults = FaultsInForce()
    assert not faults.has(FaultKind.SILENCE)
    number = faults.begin(FaultInForce(FaultKind.SILENCE))
    assert faults.has(FaultKind.SILENCE)
    assert not faults.has(FaultKind.UNREACHABLE)
    assert faults.find(number) is not None
