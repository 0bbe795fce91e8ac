"""Explains why a record got `POLICY_VIOLATION`, because librdkafka drops the broker's reason."""

from __future__ import annotations

from rivven_cli.session import CliSession
from rivven_cli.unit_options import size_text
from rivven_client.failures import ClientFailed
from rivven_shared.realms import data_realm

_CURE = "delete topics or records, or raise the quota; `rivven tenant usage {realm}` shows what counts"
_POSSIBLE_CAUSES = (
    "the quota storage of a tenant or namespace is used up, the topic is a mirror, or the user has too many"
    " producers; `rivven tenant usage` shows the quotas to an administrator"
)


def explain_policy_violation(session: CliSession, failure: ClientFailed) -> ClientFailed:
    """Returns the failure with the storage quota that is full, or else with a hint at the possible causes."""
    try:
        full = _find_full_quota(session)
    except ClientFailed:  # The user may not see the usage, or there is no Admin API.
        full = None
    if full is None:
        return ClientFailed(failure.reason, failure.kind, code=failure.code, hint=_POSSIBLE_CAUSES)
    realm, quota = full
    reason = f"{failure.reason}: the quota storage={size_text(quota, exact=True)} of {realm} is used up"
    return ClientFailed(reason, failure.kind, code=failure.code, hint=_CURE.format(realm=realm))


def _find_full_quota(session: CliSession) -> tuple[str, int] | None:
    """Returns the caller's namespace or tenant, and its quota `storage`, if that is used up."""
    from rivven_client.admin.own_rights import is_allowed
    from rivven_client.admin.tenants import usage_of

    # Both are asked first, because a refused request for the usage would be audited as a denial.
    namespace = data_realm(session.admin.find_realm())
    if not namespace or not is_allowed(session.connection, "describe", "cluster"):
        return None
    for realm in namespace, namespace.partition("/")[0]:
        usage = usage_of(session.admin, realm)
        quota = usage["quotas"].get("storage")
        if quota is not None and usage["used"].get("storage", 0) >= quota:
            return realm, int(quota)
    return None
