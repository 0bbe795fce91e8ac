"""Finds the logins that a new local user or group would lock out.

A local name wins over two other kinds of name, so that nobody from outside can pose as a local user:

- a JWT or a certificate is refused if its user, or one of its groups, has the name of a local user or group
  (`external_principal_names`);
- a user with a name like `bob@acme/prod` takes that login from the user `bob` of the tenant `acme`.

The broker has no list of a provider's users and groups. It knows those that rules name, and those that are
connected to this node. So these findings are warnings, and only the caller's own lockout is refused.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Sequence

from rivven.identity.authenticator import PROVIDER
from rivven.identity.issuers import TrustedIssuer
from rivven.identity.sessions import LiveSession
from rivven.identity.users import Users
from rivven.protocol.namespaces import tenant_of
from rivven_shared.names.principals import GROUP, USER
from rivven_shared.realms import split_login

_EXTERNAL = ("jwt", "certificate", PROVIDER)


def find_new_names(users: Users, names: Iterable[str]) -> list[str]:
    """Returns those of the names that no local user or group has yet."""
    groups = users.known_groups()
    return [name for name in dict.fromkeys(names) if users.find(name) is None and name not in groups]


def explain_own_lockout(users: Users, names: Iterable[str], own_groups: Collection[str]) -> str:
    """Returns why the caller may not give these names to local users or groups, or "".

    Such a caller could not log in to take the change back.
    """
    for name in find_new_names(users, (name for name in names if name in own_groups)):
        return (
            f"you are in the external group {name}, and a local user or group of that name would lock out"
            " all its members; choose another name"
        )
    return ""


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


def describe_external_lockouts(
    names: Iterable[str],
    issuers: Sequence[TrustedIssuer],
    in_rules: Container[str],
    connected: Container[str],
) -> Iterator[str]:
    """Yields a sentence for each external user or group that has, or may have, one of these new local names.

    `in_rules` and `connected` hold principals, such as ``Group:staff``.
    """
    prefixes = {
        USER: tuple(issuer.prefix for issuer in issuers),
        GROUP: tuple(issuer.group_prefix for issuer in issuers if issuer.groups_claim),
    }
    for name in names:
        for kind, starts in prefixes.items():
            principal, word = f"{kind}:{name}", kind.lower()
            outcome = f"the local name {name} locks out the external {word} {name}"
            if principal in connected:
                yield f"{outcome}, which is connected now"
            elif principal in in_rules and name.startswith(starts):
                yield f"{outcome}, if an identity provider has one: a role or rule names {word}:{name}"


def describe_taken_login(name: str, tenants: Container[str]) -> Iterator[str]:
    """Yields a sentence if the name of a new user is the login of a user of one of these tenants."""
    user, realm = split_login(name)
    if realm and (tenant := tenant_of(realm)) in tenants:
        yield (
            f"a user called {name} is not the user {user} of the tenant {tenant}, and locks that one out of"
            f" this login; the tenant's administrator creates its users, under plain names such as {user}"
        )
