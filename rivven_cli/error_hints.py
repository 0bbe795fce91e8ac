"""The hints for a refused login, and for a denied command: the rights that it lacks, and what grants them.

A Kafka client first looks a name up, so the broker denies Describe whatever was meant. Only the command knows
what it needs. The broker then says which of that is missing, and what would grant it there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from rivven.text import shell_word
from rivven_cli.pasted_commands import add_options, options_for_administrator
from rivven_client.admin import rest
from rivven_client.admin.http import AdminApi
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile

if TYPE_CHECKING:
    from rivven_shared.admin_answers import VerdictInfo

_SHOWN = 8
"""The most rights that are checked with the broker to build the hint for one denied command."""

_ALTER_CLUSTER = (("ALTER", "cluster", ""),)
NEEDS: Mapping[str, tuple[tuple[str, str, str], ...]] = {
    "produce": (("produce", "topic", "topic"),),
    "consume": (("consume", "topic", "topics"), ("consume", "group", "group")),
    "topic create": (("create", "topic", "name"), ("create", "topic", "more")),
    "topic describe": (("describe", "topic", "name"),),
    "topic alter": (("ALTER_CONFIGS", "topic", "name"),),
    "topic add-partitions": (("ALTER", "topic", "name"),),
    "topic trim": (("delete", "topic", "name"),),
    "topic delete": (("delete", "topic", "names"),),
    "group describe": (("describe", "group", "name"),),
    "group alter": (("alter", "group", "name"),),
    "group reset-offsets": (("consume", "group", "name"), ("consume", "topic", "topics")),
    "group delete": (("delete", "group", "names"),),
    "acl list": (("DESCRIBE", "cluster", ""),),
    "acl create": _ALTER_CLUSTER,
    "acl delete": _ALTER_CLUSTER,
    "user list": (("DESCRIBE", "cluster", ""),),
    "user create": _ALTER_CLUSTER,
    "user passwd": _ALTER_CLUSTER,
    "user delete": _ALTER_CLUSTER,
}
"""The rights that each command over Kafka's protocol needs.

Each is an action, a resource type, and the command's parameter that holds the resource names.
"""

Need = tuple[str, str]
"""A right that a command needs: an action, and the resource that it applies to."""


def required_rights(command: str, parameters: Mapping[str, Any], failure: ClientFailed) -> list[Need]:
    found = []
    for action, kind, parameter in NEEDS.get(command, ()):
        if not parameter:
            return [(action, kind)]
        names = parameters[parameter] or ()
        found += [(action, f"{kind}:{name}") for name in ([names] if isinstance(names, str) else names)]
    facts = failure.facts
    if failure.code == FailureCode.RIGHT_MISSING:
        if all(resource != facts["resource"] for _, resource in found):
            return [(facts["operation"], facts["resource"])]
    elif command == "query" and failure.code == "TOPIC_AUTHORIZATION_FAILED" and "about" in facts:
        return [("consume", f"topic:{facts['about']}")]
    return list(dict.fromkeys(found))[:_SHOWN]


def denial_hint(profile: Profile, timeout_s: float, needs: list[Need]) -> str:
    """Returns a hint that says which of the needed rights the user lacks, and how to grant them.

    It is "" if the user has them all, so that the denial has another cause.
    """
    try:
        api = AdminApi(profile, timeout_s)
        answers = [rest.explain(api, query={"action": a, "resource": r}) for a, r in needs]
    except ClientFailed:
        return f"the command needs {_format_rights(needs)}; {_explain_command_hint(profile, needs[0])}"
    if any("realm" in each and each["resource"] == "cluster" for each in answers):
        # The route may want the right in the whole tenant, which a grant in this namespace would not give.
        return "an administrator of the tenant can do this, or grant the permission"
    lacking = [each for each in answers if not each["allowed"]]
    if not lacking:
        return ""
    needs = [(each["action"], each["resource"]) for each in lacking]
    hint = f"{lacking[0]['principal']} lacks {_format_rights(needs)}"
    denied = [operation for each in lacking for operation in each["operations"] if not operation["allowed"]]
    if all(operation["remedies"] for operation in denied):
        where = options_for_administrator(profile)
        commands = " && ".join(add_options(each["remedies"][0]["command"], where) for each in denied)
        hint += f"; an administrator grants that with `{commands}`"
    elif denials := [denial for operation in denied for denial in operation["denials"]]:
        causes = "; ".join(dict.fromkeys(map(_describe_denial, denials)))
        return f"{hint}: {causes}"
    return f"{hint}; {_explain_command_hint(profile, needs[0])}"


def _describe_denial(denial: VerdictInfo) -> str:
    """Words a denial with only the reason that `rivven authz explain` shows to the same user."""
    if denial["engine"] == "scope":
        return denial["reason"]
    return f"denied by {denial['engine']} ({denial['reason']}), and no grant overrides a denial"


def _format_rights(needs: list[Need]) -> str:
    return " and ".join(f"{action} on {shell_word(resource)}" for action, resource in needs)


def _explain_command_hint(profile: Profile, need: Need) -> str:
    command = f"rivven authz explain --action {need[0]} --resource {shell_word(need[1])}"
    if profile.realm:
        command += f" --{'namespace' if '/' in profile.realm else 'tenant'} {profile.realm}"
    return f"with this login, `{command}` says why"


def login_hint(profile: Profile) -> str:
    """Returns a hint on what to check after the broker has refused this profile's login."""
    settings = profile.settings
    if profile.admin_token or profile.login_token or settings.get("sasl.username") == "token":
        return "check that the API token was copied completely, and has neither expired nor been revoked"
    if "OAUTHBEARER" not in (settings.get(key, "").upper() for key in ("sasl.mechanism", "sasl.mechanisms")):
        return FailureKind.AUTHENTICATION.value
    claims = "issuer, audience and expiry; the broker's log has the reason"
    if profile.token_file:
        return f"check the JWT in {profile.token_file}: its {claims}"
    return f"check the client's id and secret at the identity provider, and the JWT's {claims}"
