"""Shell completion of topic, group and profile names.

The shell blocks on each tab, so a cluster that does not answer quickly yields no names and no error.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click

from rivven_cli.session import session_of
from rivven_client.failures import ClientFailed
from rivven_client.profile import ProfileError

if TYPE_CHECKING:
    from rivven_client.connection import Connection

ANSWER_S = 2.0


def topics(ctx: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Returns the topics with the prefix `begun`. Internal topics are included only if it starts with `_`."""
    from rivven_client.admin.topics import list_topics

    try:
        found = list_topics(_connection(ctx), internal=begun.startswith("_"))
    except ClientFailed, ProfileError, click.UsageError:
        return []
    return [item.name for item in found if item.name.startswith(begun)]


def groups(ctx: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Returns the consumer groups whose names start with `begun`."""
    from rivven_client.admin.groups import list_groups

    try:
        found = list_groups(_connection(ctx))
    except ClientFailed, ProfileError, click.UsageError:
        return []
    return [item.group for item in found if item.group.startswith(begun)]


def profiles(_ctx: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Returns the stored profiles whose names start with `begun`."""
    from rivven_client.profile import profiles_path
    from rivven_client.stored_profiles import stored_profiles

    try:
        found = stored_profiles(profiles_path(os.environ))
    except ProfileError:
        return []
    return [item.name for item in found if item.name.startswith(begun)]


def _connection(ctx: click.Context) -> Connection:
    """Connects to the cluster for shell completion, with the options typed so far.

    No command has run yet, so there is no session to reuse.
    """
    session = session_of(ctx)
    session.timeout_s = ANSWER_S
    return session.connection
