"""What a decision costs: with ten rules and with ten thousand, known and new, by rules, by roles, by both.

Known answers have a budget in the units of `harness.calibration`, which is the same for ten thousand rules as
for ten. Run with ``pytest benches/authorization --benchmark-enable``.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Any

import pytest

from benches.authorization.grants import TOPIC, WRITE, roles, rules
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.request_access import Access
from rivven.types import Principal

SIZES = (10, 10_000)
KNOWN_UNITS_MAX = 2

SUBJECT = Subject(Principal("User", "u1"), "10.0.0.1", groups=("staff",))


def chain(size: int, engines: tuple[str, ...]) -> AuthorizerChain:
    directory = roles(size if "rbac" in engines else 0)
    stored = (1, rules(size))
    made: dict[str, Any] = {
        "acl": AclAuthorizer(lambda: stored, directory),
        "rbac": RbacAuthorizer(directory),
    }
    return AuthorizerChain(
        {name: made[name] for name in engines},
        ["User:root"],
        ScopeCeiling(directory),
        stamp=lambda: (directory, stored[0], directory.version),
        suspended_roles_of=lambda _user, _groups: (),
    )


@pytest.mark.parametrize("engines", [("acl",), ("rbac",), ("acl", "rbac")], ids="+".join)
@pytest.mark.parametrize("size", SIZES)
def test_cached_authorization_decision_stays_within_its_time_budget(
    within: Any, size: int, engines: tuple[str, ...]
) -> None:
    decide = chain(size, engines).decide
    action = Action(WRITE, TOPIC, "t1-orders")
    assert decide(SUBJECT, action).allowed
    within(KNOWN_UNITS_MAX, partial(decide, SUBJECT, action))


@pytest.mark.parametrize("size", SIZES)
def test_benchmark_uncached_authorization_decision_by_acls_and_roles(benchmark: Any, size: int) -> None:
    """Names nobody asked about yet, by both engines."""
    decide = chain(size, ("acl", "rbac")).decide
    numbers = count()

    def ask() -> None:
        decide(SUBJECT, Action(WRITE, TOPIC, f"t1-{next(numbers)}"))

    ask()
    benchmark(ask)


@pytest.mark.parametrize("size", SIZES)
def test_benchmark_cached_authorization_decision_as_a_request_handler_asks_for_it(
    benchmark: Any, size: int
) -> None:
    """As dispatch asks: through `Access`, observer included."""
    access = Access(SUBJECT, chain(size, ("acl", "rbac")))
    assert access.allowed(WRITE, TOPIC, "t1-orders")
    benchmark(access.allowed, WRITE, TOPIC, "t1-orders")


@pytest.mark.parametrize("size", SIZES)
def test_benchmark_first_authorization_decision_after_an_acl_change(benchmark: Any, size: int) -> None:
    """The first question after a change."""
    source = [(1, rules(size))]
    engine = AclAuthorizer(lambda: source[0])
    version = count(2)

    def ask() -> None:
        source[0] = (next(version), source[0][1])
        engine.authorize(SUBJECT, (Action(WRITE, TOPIC, "t1-orders"),))

    benchmark(ask)
