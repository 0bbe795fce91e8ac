"""The ways to name a namespace, and where a change must act under each."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.features.tenants.changes.table import CHANGES, COMMANDS
from tests.features.tenants.changes.things import ROOT, THINGS


@dataclass(frozen=True)
class Way:
    login: str
    """Its key in `Stage.logins`."""
    means: str
    """The namespace or tenant, or "" for the root. In a contradiction, it is the one that is named last."""
    options: str = ""
    """A command's options, or what stands for `/v1` in a route's path."""
    variables: dict = field(default_factory=dict)
    contradicts: bool = False
    """Every change must be refused."""
    bound: bool = False
    """The credential is valid only in its namespace, so it changes nothing of the tenant."""
    may_refuse: bool = False
    """Kafka's protocol and the Admin API disagree. A command that needs only one may act in `means`."""


def contradiction(login, means, options=""):
    return Way(login, means, options, contradicts=True)


PROD = "acme/prod"

OF_COMMANDS = {
    "the operator's login": Way("operator", ""),
    "the login's name": Way("alice@acme/prod", PROD),
    "a login with only the tenant": Way("alice@acme", "acme"),
    "--namespace": Way("alice@acme/dev", PROD, "--namespace prod"),
    "--namespace with the tenant": Way("alice", PROD, "--namespace acme/prod"),
    "--tenant": Way("alice@acme/dev", "acme", "--tenant acme"),
    "--profile": Way("", PROD, "--profile prod", {"RIVVEN_PROFILE": "dev"}),
    "RIVVEN_PROFILE": Way("", PROD, variables={"RIVVEN_PROFILE": "prod"}),
    "a JWT's SASL extension": Way("JWT for prod", PROD),
    "a JWT with --namespace": Way("JWT for dev", PROD, "--namespace acme/prod"),
    "a JWT with --tenant": Way("JWT for dev", "acme", "--tenant acme"),
    "a token": Way("token of prod", PROD, bound=True),
    "a certificate": Way("certificate of prod", PROD),
    "a listener": Way("alice at prod's listener", PROD, may_refuse=True),
    "a login against admin.token": Way("alice@acme/dev with the token of prod", "acme/dev", may_refuse=True),
    "a login against its listener": Way("alice@acme/dev at prod's listener", "acme/dev", may_refuse=True),
    "the operator with --namespace": contradiction("operator", PROD, "--namespace acme/prod"),
    "another tenant's login with --namespace": contradiction(
        "alice@zeta/prod", PROD, "--namespace acme/prod"
    ),
    "--tenant against --namespace": contradiction("alice", PROD, "--tenant zeta --namespace acme/prod"),
    "a token against --namespace": contradiction("token of dev", PROD, "--namespace acme/prod"),
}

_IN_TENANT = "/v1/tenants/acme"
_IN_PROD = f"{_IN_TENANT}/namespaces/prod"

OF_ROUTES = {
    "the operator's login": Way("operator", ""),
    "the login's name": Way("alice@acme/prod", PROD),
    "a login with only the tenant": Way("alice@acme", "acme"),
    "the namespace's path": Way("alice@acme/dev", PROD, _IN_PROD),
    "the tenant's path": Way("alice@acme/dev", "acme", _IN_TENANT),
    "a JWT with the namespace's path": Way("JWT for dev", PROD, _IN_PROD),
    "a JWT with the tenant's path": Way("JWT for dev", "acme", _IN_TENANT),
    "a token": Way("token of prod", PROD, bound=True),
    "a certificate": Way("certificate of prod", PROD),
    "the operator with the namespace's path": contradiction("operator", PROD, _IN_PROD),
    "another tenant's login with the path": contradiction("alice@zeta/prod", PROD, _IN_PROD),
    "a token against the path": contradiction("token of dev", PROD, _IN_PROD),
}


def ways_of(key):
    ways = OF_COMMANDS if key in COMMANDS else OF_ROUTES
    if CHANGES[key].for_operator or THINGS[CHANGES[key].thing].places == ROOT:
        # These name their tenant, and the Admin API knows the listener's user as an operator.
        return {name: way for name, way in ways.items() if name != "a listener"}
    return ways


def aimed_at(key, way):
    """The place whose thing the change is aimed at, also if it is to be refused."""
    places = THINGS[CHANGES[key].thing].places
    means = way.means or ("" if "" in places else PROD)
    tenant = means.partition("/")[0]
    return next(place for place in (means, f"{tenant}/default", tenant, "") if place in places)


def is_refused(key, way):
    change, place = CHANGES[key], aimed_at(key, way)
    if way.login.startswith(change.not_by):
        return True
    if way.login == "operator" and place:
        return not change.for_operator or (way.contradicts and key in COMMANDS)
    if way.login == "operator" and key not in COMMANDS:
        return False  # The routes that manage tenants have no path in a namespace.
    if way.contradicts or (way.means and not place):
        return True
    return way.bound and place != way.means


def expected_report(key, way):
    """The places that a command names. A login in the root names none."""
    place = aimed_at(key, way)
    if not way.means:
        return []
    if not CHANGES[key].names_login:
        return [place]
    return list(dict.fromkeys([way.means, place])) if key.startswith("apply") else [way.means]


def in_rotation(key):
    """The ways under which CI makes a change: two in which it acts, and one in which it is refused.

    They move on by one from each change to the next.
    """
    number, ways = list(CHANGES).index(key), ways_of(key)
    refusing = [name for name, way in ways.items() if is_refused(key, way)]
    acting = [name for name in ways if name not in refusing]
    chosen = [acting[(number + step) % len(acting)] for step in (0, len(acting) // 2)]
    return list(dict.fromkeys([*chosen, refusing[number % len(refusing)]]))
