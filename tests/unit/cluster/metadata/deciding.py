"""Runs commands on a metadata machine, and rebuilds it from its snapshot."""

import pytest

from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode, RivvenError

FULL = ErrorCode.POLICY_VIOLATION


def run(machine, command, now_ms=0):
    outcome = machine.decide(command, 0, now_ms)
    for event in outcome.events:
        machine.apply(machine.decode(machine.encode(event)))
    return outcome.replies[0][1]


def refusal(machine, command, code, now_ms=0):
    with pytest.raises(RivvenError) as refused:
        run(machine, command, now_ms)
    assert refused.value.code is code
    return str(refused.value)


def restored(machine):
    again = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
    for event in machine.snapshot():
        again.apply(again.decode(machine.encode(event)))
    return again
