"""What a decision by Cedar policies costs: known and new, with 20, 200 and 1,000 policies.

The budgets are in the units of `harness.calibration`. That of new answers is for their p99, with up to 200
policies. Run with ``pytest benches/authorization --benchmark-enable``.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from benches.authorization.grants import roles
from benches.authorization.grants import rules as acls
from benches.harness.calibration import p99_units_of
from rivven.clock import SystemClock
from rivven.cluster.metadata.image import MetadataImage
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.cedar.engine import CedarAuthorizer, CompiledPolicies
from rivven.rights.cedar.store import PolicyStore, read_rules
from rivven.rights.rbac import RbacAuthorizer
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from rivven.types import Operation, Principal, ResourceType

SIZES = (20, 200, 1_000)
KNOWN_UNITS_MAX = 2
NEW_UNITS_MAX = 1_000

TOPIC, WRITE = ResourceType.TOPIC, Operation.WRITE
SUBJECT = Subject(Principal("User", "u"), "10.0.0.1", groups=("g7",))
EVERYWHERE = Subject(Principal("User", "u1"), "10.0.0.1", groups=("g1",))
"""Somebody whom rules, roles and policies all allow something."""

AT_NIGHT = '@id("night") forbid(principal, action, resource == Topic::"payroll") when { context.hour < 6 };'
"""Makes answers depend on the hour, and forbids nothing that is asked here."""


def rules(directory: Path, size: int, *, for_everybody: bool) -> CompiledPolicies:
    """`size` permits, each for a group of its own, or all for everybody, with conditions."""
    write_policies(directory, size, for_everybody=for_everybody)
    return read_rules(directory)


def write_policies(directory: Path, size: int, *, for_everybody: bool) -> None:
    """What `rules` reads."""
    directory.mkdir(exist_ok=True)
    (directory / "all.cedar").write_text(
        "\n".join(
            f'@id("p{number}") permit('
            + ("principal" if for_everybody else f'principal in Group::"g{number}"')
            + ', action in [Action::"Read", Action::"Write"], resource is Topic)'
            f' when {{ resource.name like "t{number}-*" && context.address.isInRange(ip("10.0.0.0/8")) }};'
            for number in range(size)
        )
    )


def engine(directory: Path, size: int, *, for_everybody: bool = False) -> CedarAuthorizer:
    source = rules(directory, size, for_everybody=for_everybody)
    return CedarAuthorizer(lambda: source, RoleDirectory(), lambda: 0)


@pytest.mark.parametrize("size", SIZES)
def test_cached_cedar_decision_stays_within_its_time_budget(within: Any, tmp_path: Path, size: int) -> None:
    decides = engine(tmp_path, size)
    question = (Action(WRITE, TOPIC, "t7-orders"),)
    assert decides.authorize(SUBJECT, question)[0].allowed
    within(KNOWN_UNITS_MAX, partial(decides.authorize, SUBJECT, question))


@pytest.mark.parametrize("timed", [False, True], ids=["whatever the hour", "a policy about the hour"])
def test_cached_decision_by_acls_roles_and_cedar_together_stays_within_its_time_budget(
    within: Any, tmp_path: Path, timed: bool
) -> None:
    """Ten thousand ACLs, ten thousand roles and two hundred policies, all asked about one action; the
    stamp is the broker's own."""
    size = 10_000
    directory, image = roles(size), MetadataImage()
    stored, clock = (1, acls(size)), SystemClock()
    write_policies(tmp_path, 200, for_everybody=False)
    if timed:
        (tmp_path / "hours.cedar").write_text(AT_NIGHT)
    policies = PolicyStore(tmp_path, None, Metrics(), clock)
    engines = {
        "acl": AclAuthorizer(lambda: stored, directory),
        "rbac": RbacAuthorizer(directory),
        "cedar": CedarAuthorizer(lambda: policies.rules, directory, clock.now_ms),
    }
    chain = AuthorizerChain(
        engines,
        ["User:root"],
        stamp=lambda: (image, image.version, directory.version, policies.stamp),
        suspended_roles_of=lambda _user, _groups: (),
    )
    action = Action(WRITE, TOPIC, "t1-orders")
    assert chain.decide(EVERYWHERE, action).allowed
    assert all(engine.authorize(EVERYWHERE, (action,))[0].allowed for engine in engines.values())
    within(KNOWN_UNITS_MAX, partial(chain.decide, EVERYWHERE, action))


@pytest.mark.parametrize("for_everybody", [False, True], ids=["policies of others", "every policy matches"])
@pytest.mark.parametrize("size", SIZES)
def test_uncached_cedar_decision_stays_within_its_time_budget(
    benchmark: Any, within: Any, tmp_path: Path, size: int, for_everybody: bool
) -> None:
    decides = engine(tmp_path, size, for_everybody=for_everybody)
    numbers = count()

    def ask() -> None:
        decides.authorize(SUBJECT, (Action(WRITE, TOPIC, f"t7-{next(numbers)}"),))

    if size <= 200:
        within(NEW_UNITS_MAX, ask, p99_units_of)
    else:
        benchmark(ask)
