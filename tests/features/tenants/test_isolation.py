"""What somebody sees is the same alone and beside a neighbour, and the neighbour notices nothing.

The requests are generated from the declarations of all messages and from the catalogues of all routes.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from rivven.protocol.messages import CreateDelegationTokenResponse
from tests.features.tenants.isolation.aims import CANARY, betrayals
from tests.features.tenants.isolation.guards import GUARDS
from tests.features.tenants.isolation.kafka import comparable
from tests.features.tenants.isolation.world import (
    Pair,
    World,
    answers_alone,
    broker_for,
    findings,
    never_succeeded,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

PAIRS = {
    "tenants": Pair("acme/prod", "tenant", "zeta/prod"),
    "root beside tenant": Pair("", "operator", "acme/prod"),
    "namespaces": Pair("acme/prod", "namespace", "acme/dev"),
    "tenant beside root": Pair("acme/prod", "tenant", ""),
    "readonly": Pair("", "readonly", "acme/prod"),
    "tenants while partitions move": Pair("acme/prod", "tenant", "zeta/prod", moving=True),
    "root beside tenant while partitions move": Pair("", "operator", "acme/prod", moving=True),
}
IN_CI = ("tenants",)


@pytest.fixture
def worlds(tmp_path):
    """A directory in memory if there is room, because thousands of changes would each wait for a sync."""
    if not os.access("/dev/shm", os.W_OK) or shutil.disk_usage("/dev/shm").free < 4 << 30:
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


def marks_of(name):
    return [pytest.mark.nightly] * (name not in IN_CI) + [pytest.mark.cluster] * PAIRS[name].moving


@pytest.mark.parametrize("name", [pytest.param(name, marks=marks_of(name)) for name in PAIRS])
def test_tenant_gets_the_same_responses_with_or_without_another_tenant_and_does_not_affect_it(worlds, name):
    pair = PAIRS[name]
    with broker_for(pair, worlds / "world-alone") as broker:
        alone = list(answers_alone(broker, pair))
        broker.end()
    with broker_for(pair, worlds / "world-beside") as broker:
        found = list(findings(broker, pair, alone))
        broker.end()

    assert not found, "\n".join(found[:20])
    if pair.rank == "tenant":
        assert not never_succeeded(alone), (
            "Give these what they need in route_cases.py, kafka.py or party.py."
        )


@pytest.mark.cluster
def test_findings_name_the_partitions_of_a_tenant_only_to_a_reader_who_may_alter_the_cluster(worlds):
    pair = Pair("", "readonly", "acme/prod", moving=True)
    with broker_for(pair, worlds) as broker, closing(World(broker, pair, alone=False)) as world:
        of_operator, of_reader = (
            party.fetch("GET", "/v1/findings", None).text.decode() for party in (world.keeper, world.observer)
        )
    assert "MOVES_STALLED" in of_operator and "@acme/" in of_operator
    assert "MOVES_STALLED" in of_reader and "acme" not in of_reader and CANARY not in of_reader


def test_isolation_check_ignores_a_tenant_prefix_in_random_bytes_but_finds_the_canary():
    def found(**fields):
        return betrayals(repr(comparable(CreateDelegationTokenResponse(**fields), {}, hide=False)), [])

    assert not found(hmac=b"@/\x07 @/")
    assert found(hmac=CANARY.encode()) and found(principal_name="@/ann")


@pytest.mark.nightly_variants
@pytest.mark.parametrize("name", GUARDS)
def test_tenant_isolation_check_fails_when_a_guard_is_switched_off(tmp_path, worlds, name):
    guard, pair = GUARDS[name][0], PAIRS[GUARDS[name][1]]
    program = guard.switched_off(tmp_path)
    with (
        broker_for(pair, worlds / "world-alone", program) as one,
        broker_for(pair, worlds / "world-beside", program) as other,
        closing(answers_alone(one, pair)) as alone,
        closing(findings(other, pair, alone)) as found,
    ):
        first = next(found, None)
    print(first)
    assert first, f"Nothing shows that {name} is missing."
