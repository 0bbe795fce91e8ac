"""`rivven authz`: explains why somebody may or may not do something, by asking the Admin API.

The subcommands `test` and `replay`, which need no broker, are in `dry_run`.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import click

from rivven.text import shell_word, token_id_in, visible
from rivven_cli.authz.dry_run import replay, test
from rivven_cli.known_names import normalize_principal, plain_name
from rivven_cli.output import advice_text, output_option, show_one, show_rows, warn
from rivven_cli.pasted_commands import add_options, options_for_administrator, typed_options
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import AuditMoment
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.durations import duration_text
from rivven_shared.names.principals import split_principal

if TYPE_CHECKING:
    from rivven_shared.admin_answers import (
        DenialInfo,
        ExplainAnswer,
        NextInfo,
        OperationInfo,
        ShowAnswer,
        WhoCanAnswer,
    )

_KEPT_SECONDS = 86_400
_EFFECT_COLUMNS: Final = ("effect", "operation", "resource", "host", "via")


@click.group()
def authz() -> None:
    """Explain authorization decisions, and test ACLs, roles and policies."""


authz.add_command(test)
authz.add_command(replay)


@authz.command("denials")
@click.argument("principal", metavar="[user:NAME]", required=False)
@click.option(
    "--since",
    type=AuditMoment(),
    default="1h",
    show_default=True,
    help="Only denials since this time, or of the last 15m, 2h ... Nodes keep them for a day.",
)
@click.option("--by-address", is_flag=True, help="Suggest ACLs that apply only to the client's address.")
@output_option
@pass_session
def denials(session: CliSession, principal: str | None, since: str, by_address: bool, output: str) -> None:
    """Show recent denials on all nodes, and the narrowest commands that would allow them.

    It grants nothing. Without Describe on the cluster, you see only your own denials.
    """
    seconds = max(1, min(round(time.time() - AuditMoment.ms_of(since) / 1000), _KEPT_SECONDS))
    query = {"seconds": str(seconds), "by_address": str(by_address).lower()}
    if principal is not None:
        query["principal"] = normalize_principal(
            session, principal if split_principal(principal)[0] else f"user:{principal}"
        )
    answer = rest.denials(session.discover_admin(), query=query)
    if output != "table":
        show_one(output, answer)
    elif answer["items"]:
        # Everything but the commands is a comment, and names are quoted there too.
        paragraphs = (
            _denial_lines(each, _grant_options(session, _is_caller(session, each["principal"])))
            for each in answer["items"]
        )
        click.echo("\n\n".join("\n".join(map(visible, lines)) for lines in paragraphs))
    else:
        click.echo(
            f"No denial in the last {duration_text(seconds * 1000)}, or since the broker's start.", err=True
        )
    if not answer["complete"]:
        click.echo("Older denials are left out: name a user, or shorten --since.", err=True)
    if silent := answer["silent_nodes"]:
        nodes = ", ".join(map(str, silent))
        reason = f"the denials of node {nodes} are missing: it does not answer"
        raise ClientFailed(reason, FailureKind.UNREACHABLE)


def _is_caller(session: CliSession, principal: str) -> bool:
    return session.logs_in_as(split_principal(principal)[1])


def _grant_options(session: CliSession, for_caller: bool) -> list[str]:
    """Returns the connection options of a suggested grant. Callers cannot grant what they lack themselves."""
    return options_for_administrator(session.profile) if for_caller else typed_options()


def _denial_lines(denial: DenialInfo, options: list[str]) -> Iterator[str]:
    who, advice = shell_word(denial["principal"]), denial["advice"]
    where = f" in {denial['realm']}" if "realm" in denial else ""
    times = "once" if denial["count"] == 1 else f"{denial['count']} times"
    ago = duration_text(max(0, time.time_ns() // 1_000_000 - denial["last_at_ms"]))
    client = f", client {shell_word(denial['client_id'])}" if denial["client_id"] else ""
    yield (
        f"# {who} was refused {denial['action']} on {shell_word(denial['resource'])}{where}:"
        f" {times}, last {ago} ago from {denial['address']}{client}"
    )
    if denial["disabled"]:
        yield "# The user is disabled, and can do nothing until it is enabled."
    if advice["allowed"]:
        yield "# It is allowed now."
        return
    for purpose, operation in _likely_operations(advice):
        for obstacle in operation["denials"]:
            said = shell_word(f"{obstacle['engine']}: {obstacle['reason']}")
            yield f"# No grant can allow it to {purpose or 'do this'}. It is denied by: {said}"
        if note := operation["note"] or operation["warning"]:
            yield f"# {note}"
        for remedy in operation["remedies"][:1]:
            if purpose:
                yield f"# To {purpose}:"
            yield add_options(remedy["command"], options)


def _likely_operations(operation: OperationInfo) -> Sequence[tuple[str, OperationInfo | NextInfo]]:
    """Returns the operations that a denied user may have wanted, each as a pair of its purpose and the
    operation.

    These are the denied operation itself, and those that a client may try next.
    """
    following = [(each["purpose"], each) for each in operation["next"]]
    if not following:
        return [("", operation)]
    if operation["operation"] == "DESCRIBE":
        return [*following, ("only see it, and nothing else", operation)]
    return [(f"{operation['operation'].lower()} it", operation), *following]


@authz.command("explain")
@click.option("--principal", metavar="user:NAME", help="The principal to check; yourself by default.")
@click.option("--action", required=True, metavar="ACTION", help="produce, consume, ... or Kafka's operation.")
@click.option("--resource", required=True, metavar="TYPE:NAME", help="topic:NAME, group:NAME, cluster, ...")
@click.option("--from-address", metavar="IP", help="The client's IP address.")
@click.option(
    "--group",
    "groups",
    multiple=True,
    metavar="NAME",
    help="An external group, such as one from an identity provider; repeatable.",
)
@click.option("--listener", metavar="NAME", help="The listener that receives the request, for policies.")
@click.option("--mechanism", metavar="NAME", help="The authentication mechanism, for policies.")
@click.option("--client-id", metavar="ID", help="The client id, for policies.")
@click.option("--token-id", metavar="ID", help="Check an API token instead of a principal.")
@output_option
@pass_session
def explain(
    session: CliSession,
    principal: str | None,
    action: str,
    resource: str,
    from_address: str | None,
    groups: tuple[str, ...],
    listener: str | None,
    mechanism: str | None,
    client_id: str | None,
    token_id: str | None,
    output: str,
) -> None:
    """Show the authorization decision, the results of ACLs, roles and policies, and what would change it."""
    query: list[tuple[str, str]] = [("action", action), ("resource", resource)]
    query += [("groups", plain_name(session, "Group", group)) for group in groups]
    given = {
        "principal": principal and normalize_principal(session, principal),
        "address": from_address,
        "listener": listener,
        "mechanism": mechanism,
        "client_id": client_id,
        "token_id": token_id and token_id_in(token_id),
    }
    query += [(name, value) for name, value in given.items() if value is not None]
    answer = rest.explain(session.discover_admin(), query=query)
    if output == "table":
        options = _grant_options(session, principal is None and token_id is None)
        _print_explanation(answer, options, are_groups_given=bool(groups))
        _warn_about_user(answer, "; name them with --group")
    else:
        show_one(output, answer)


@authz.command("who-can")
@click.argument("action")
@click.argument("resource", metavar="TYPE:NAME")
@click.option("--from-address", metavar="IP", help="The client's IP address.")
@output_option
@pass_session
def who_can(session: CliSession, action: str, resource: str, from_address: str | None, output: str) -> None:
    """List who may perform an action: rivven authz who-can produce topic:orders."""
    query = {"action": action, "resource": resource}
    if from_address is not None:
        query["address"] = from_address
    answer = rest.who_can(session.discover_admin(), query=query)
    if output == "table":
        show_rows(output, answer["holders"], ("principal", "decided_by", "rule"))
        if not answer["complete"]:
            click.echo("There are more users than were looked at.", err=True)
        _print_left_out(answer)
    else:
        show_one(output, answer)


@authz.command("describe")
@click.argument("principal", metavar="user:NAME|group:NAME", required=False)
@output_option
@pass_session
def describe(session: CliSession, principal: str | None, output: str) -> None:
    """List the ACLs, roles and policies that apply to a user or group; by default to you."""
    query = {} if principal is None else {"principal": normalize_principal(session, principal)}
    answer = rest.permissions(session.discover_admin(), query=query)
    if output != "table":
        show_one(output, answer)
        return
    facts: dict[str, object] = {
        name: answer.get(name) for name in ("principal", "realm", "groups", "roles", "scope")
    }
    if answer.get("groups_unknown"):
        facts["groups"] = "unknown"
    facts["deny-only groups"] = answer.get("deny_only_groups") or None
    facts["suspended roles"] = answer.get("suspended_roles")
    facts["disabled"] = answer.get("disabled") or None
    show_one(output, {name: value for name, value in facts.items() if value is not None})
    show_rows(output, answer["effects"], _EFFECT_COLUMNS)
    for namespace in answer.get("namespaces", ()):
        click.echo()
        show_one(output, {"namespace": namespace["realm"], "further roles": namespace["roles"]})
        show_rows(output, namespace["effects"], _EFFECT_COLUMNS)
    if not answer["complete"]:
        click.echo("There are more permissions than can be listed.", err=True)
    _print_left_out(answer)
    _warn_about_user(answer, "")
    if answer["not_listed"]:
        asked = ", ".join(answer["not_listed"])
        click.echo(f"{asked} decides too and can only be asked: see `rivven authz explain`.", err=True)


def _print_left_out(answer: ShowAnswer | WhoCanAnswer) -> None:
    for sentence in answer.get("left_out", ()):
        warn(sentence)


def _warn_about_user(answer: ExplainAnswer | ShowAnswer, advice: str) -> None:
    if why := answer.get("groups_unknown"):
        warn(f"warning: this leaves out the groups of {answer['principal']}, because {why}{advice}")
    if answer.get("refused_by_provider"):
        warn(f"warning: the password provider has no {answer['principal']}, or has disabled that user")


def _may_a_group_allow(answer: ExplainAnswer) -> bool:
    """No group overrides a Deny ACL. A `forbid` may have an exception for one."""
    denials = (denial for operation in answer["operations"] for denial in operation["denials"])
    return bool(answer.get("groups_unknown")) and not any(each["engine"] == "acl" for each in denials)


def _print_explanation(answer: ExplainAnswer, options: list[str], *, are_groups_given: bool) -> None:
    is_open = not answer["allowed"] and not are_groups_given and _may_a_group_allow(answer)
    decision = "ALLOWED" if answer["allowed"] else "UNKNOWN" if is_open else "DENIED"
    question = f"{answer['principal']} {answer['action']} {answer['resource']} from {answer['address']}"
    where = f" in {answer['realm']}" if "realm" in answer else ""
    click.echo(visible(f"{decision}: {question}{where}"))
    if answer.get("disabled"):
        click.echo(advice_text("  the user is disabled, and can do nothing until `rivven user enable`"))
    lists = {
        "groups": answer.get("groups"),
        "deny-only groups": answer.get("deny_only_groups"),
        "roles": answer.get("roles"),
        "suspended roles": answer.get("suspended_roles"),
        "scope": answer.get("scope"),
    }
    for label, values in lists.items():
        if values:
            click.echo(visible(f"  {label}: {', '.join(values)}"))
    if is_open:
        click.echo("  one of the user's groups may allow it. Without them:")
    for operation in answer["operations"]:
        _print_operation(operation, options)


def _print_operation(operation: OperationInfo, options: list[str]) -> None:
    """Prints why one operation is allowed or denied, and the commands that would allow it.

    The same is printed for the operations that a client may try next, so that one grant is not followed by
    the next denial.
    """
    word = "allowed" if operation["allowed"] else "denied"
    click.echo(visible(f"  {operation['operation']}: {word}: {operation['reason']}"))
    for verdict in operation["verdicts"]:
        click.echo(visible(f"    {verdict['engine']}: {verdict['verdict']}: {verdict['reason']}"))
    for denial in operation["denials"]:
        click.echo(visible(f"    denied by {denial['engine']}: {denial['reason']}"))
    for remedy in operation["remedies"]:
        click.echo(visible(f"    would allow it: {add_options(remedy['command'], options)}"))
    if note := operation.get("note") or operation.get("warning"):
        click.echo(visible(f"    {note}"))
    for following in operation.get("next", ()):
        lead = f"    next, to {following['purpose']}"
        for denial in following["denials"]:
            click.echo(visible(f"{lead}: denied by {denial['engine']}: {denial['reason']}"))
        for remedy in following["remedies"]:
            click.echo(visible(f"{lead}: {add_options(remedy['command'], options)}"))
