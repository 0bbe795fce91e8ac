"""The check of `rivven doctor` for API tokens that a denial of their owner's groups may miss."""

from __future__ import annotations

from collections.abc import Iterator

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.doctor.rules import NAMED_MAX
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed

_CURE = "let the owner log in once (in a cluster, after `rivven cluster upgrade`), or revoke the token"


def token_findings(session: CliSession) -> Iterator[CheckFinding]:
    """Yields a warning for each active token whose owner is no local user and has no stored groups."""
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        if not is_allowed(session.connection, "describe", "cluster"):
            return
        tokens = [token for token in rest.list_tokens(session.admin) if token.get("may_escape_denials")]
    except ClientFailed as failure:
        yield CheckFinding("tokens", "groups of token owners", SKIPPED, failure.reason)
        return
    for token in tokens[:NAMED_MAX]:
        found = f"it may escape the denial of a group, because the groups of {token['owner']} are unknown"
        yield CheckFinding("tokens", f"token {token['name']} ({token['id']})", WARNING, found, _CURE)
    if len(tokens) > NAMED_MAX:
        yield CheckFinding("tokens", "tokens", WARNING, f"{len(tokens) - NAMED_MAX} more may escape a denial")
