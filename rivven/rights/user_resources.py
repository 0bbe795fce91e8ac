"""The two spellings of a user as a resource, that is, as the owner of tokens. Pure.

A request names the owner by its *principal*, ``User:alice``, as in Kafka. So do the audit trail and the
actions that third-party engines get. A rule may use the principal, as Kafka's tools do, or the *plain* name
``alice``. Stored rules are never rewritten: both spellings are matched when a request is decided.

A name in a rule that begins with ``User:`` is always a principal. Otherwise a rule about alice would also be
about a user who is called ``User:alice``. That user is written ``User:User:alice``.
"""

from __future__ import annotations

from rivven.core.permission_actions import Pattern
from rivven.types import WILDCARD, PatternType, ResourceType

USER_PREFIX = "User:"


def equivalent_resource_names(resource_type: ResourceType, name: str) -> tuple[str, ...]:
    """Returns the names by which a rule may mean the resource that a request calls `name`.

    The request's own name comes first, and the plain name last.
    """
    if resource_type is not ResourceType.USER or not name.startswith(USER_PREFIX):
        return (name,)
    plain = name.removeprefix(USER_PREFIX)
    if plain.startswith(USER_PREFIX):
        return (name,)
    return (name, plain)


def in_request_spelling(pattern: Pattern) -> Pattern:
    """Returns a pattern in the spelling of requests, so that it can be compared with them and with others."""
    if pattern.resource_type is not ResourceType.USER or pattern.name.startswith(USER_PREFIX):
        return pattern
    if pattern.pattern_type is PatternType.LITERAL and pattern.name == WILDCARD:
        return pattern
    if pattern.pattern_type is PatternType.PREFIXED and USER_PREFIX.startswith(pattern.name):
        # A prefix such as "Us" matches the principal of every user.
        return pattern._replace(name=USER_PREFIX)
    return pattern._replace(name=USER_PREFIX + pattern.name)
