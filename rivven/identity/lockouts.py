"""Says what a new local user or group takes away from other logins, and what a former one leaves to them.

A local name wins, so that nobody from outside can pose as a local user or gain a local group's rights:

- an external user of that name is refused, and an external group of that name becomes deny-only
  (`external_principal_names`);
- a user with a name like `bob@acme/prod` takes that login from the user `bob` of the tenant `acme`.

The broker has no list of a source's users and groups. It knows those that rules name, and those that are
connected to this node. So these findings are warnings.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence

from rivven.identity.authenticator import PROVIDER
from rivven.identity.oidc.issuers import TrustedIssuer
from rivven.identity.sessions import LiveSession
from rivven.protocol.namespaces import tenant_of
from rivven_shared.names.principals import GROUP, USER
from rivven_shared.realms import split_login

_EXTERNAL = ("jwt", "certificate", PROVIDER)

_LOSSES = {
    USER: "the local user {0} locks out the external user {0}",
    GROUP: "the local group {0} takes its rights from the external group {0}",
}


def find_connected_principals(sessions: Iterable[LiveSession], tenant: str) -> set[str]:
    """Returns the external users and groups that have a session in a tenant, or for "" in the root."""
    found: set[str] = set()
    for session in sessions:
        subject = session.subject
        if subject is None or tenant_of(subject.principal.realm) != tenant:
            continue
        if any((each.origin or each).kind in _EXTERNAL for each in session.credentials):
            found.add(f"{USER}:{subject.principal.name}")
            found.update(f"{GROUP}:{group}" for group in subject.groups)
    return found


def prefixes_of_issuers(issuers: Sequence[TrustedIssuer]) -> tuple[str, ...]:
    """Returns the beginnings of the principals that these issuers can supply, such as ``Group:corp-``."""
    prefixes = [f"{USER}:{issuer.prefix}" for issuer in issuers]
    prefixes += [f"{GROUP}:{issuer.group_prefix}" for issuer in issuers if issuer.groups_claim]
    return tuple(prefixes)


def describe_external_losses(
    principals: Iterable[str], prefixes: tuple[str, ...], in_rules: Container[str], connected: Container[str]
) -> Iterator[str]:
    """Yields a sentence for each of these new local principals that is, or may be, an external one too."""
    for principal in principals:
        kind, _, name = principal.partition(":")
        loss = _LOSSES[kind].format(name)
        if principal in connected:
            yield f"{loss}, which is connected now"
        elif principal in in_rules and principal.startswith(prefixes):
            yield f"{loss}, if a provider has one: a role or rule names {kind.lower()}:{name}"


def describe_released_groups(
    groups: Iterable[str], prefixes: tuple[str, ...], in_rules: Container[str]
) -> Iterator[str]:
    """Yields a sentence for each of these former local groups whose rights an external group may get."""
    for group in groups:
        principal = f"{GROUP}:{group}"
        if principal in in_rules and principal.startswith(prefixes):
            yield (
                f"no local user is left in {group}, so its roles and rules now apply to the external group of"
                " that name, if a provider has one"
            )


def describe_taken_login(name: str, tenants: Container[str]) -> Iterator[str]:
    """Yields a sentence if the name of a new user is the login of a user of one of these tenants."""
    user, realm = split_login(name)
    if realm and (tenant := tenant_of(realm)) in tenants:
        yield (
            f"a user called {name} is not the user {user} of the tenant {tenant}, and locks that one out of"
            f" this login; the tenant's administrator creates its users, under plain names such as {user}"
        )
