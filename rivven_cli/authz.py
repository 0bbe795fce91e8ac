"""`rivven authz`: explain, who-can, show - why somebody may or may not do something, over the Admin API.

`test` and `replay`, which need no broker, are in `authz_try`.
"""

from __future__ import annotations

from typing import Any

import click

from rivven.text import visible
from rivven_cli.authz_try import replay, test
from rivven_cli.output import output_option, show_one, show_rows
from rivven_cli.session import CliSession, pass_session
from rivven_client import rest


@click.group()
def authz() -> None:
    """Explain decisions: why, who, and what somebody may; try other ACLs, roles and policies."""


authz.add_command(test)
authz.add_command(replay)


@authz.command("explain")
@click.option("--principal", metavar="user:NAME", help="About whom; yourself by default.")
@click.option("--action", required=True, metavar="ACTION", help="produce, consume, ... or Kafka's operation.")
@click.option("--resource", required=True, metavar="TYPE:NAME", help="topic:NAME, group:NAME, cluster, ...")
@click.option("--from-address", metavar="IP", help="Where the request would come from.")
@click.option("--group", "groups", multiple=True, metavar="NAME", help="A group from elsewhere; repeatable.")
@click.option("--listener", metavar="NAME", help="Where it would arrive, for policies.")
@click.option("--mechanism", metavar="NAME", help="How it logged in, for policies.")
@click.option("--client-id", metavar="ID", help="What the client says of itself, for policies.")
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
    output: str,
) -> None:
    """Show the decision, every engine's verdict, and what would change it."""
    query: list[tuple[str, str]] = [("action", action), ("resource", resource)]
    query += [("groups", group) for group in groups]
    given = {
        "principal": principal,
        "address": from_address,
        "listener": listener,
        "mechanism": mechanism,
        "client_id": client_id,
    }
    query += [(name, value) for name, value in given.items() if value is not None]
    answer = rest.explain(session.admin, query=query)
    if output == "table":
        _print_explanation(answer)
    else:
        show_one(output, answer)


@authz.command("who-can")
@click.argument("action")
@click.argument("resource", metavar="TYPE:NAME")
@click.option("--from-address", metavar="IP", help="Where the request would come from.")
@output_option
@pass_session
def who_can(session: CliSession, action: str, resource: str, from_address: str | None, output: str) -> None:
    """List the users and groups that may: rivven authz who-can produce topic:orders."""
    query = {"action": action, "resource": resource}
    if from_address is not None:
        query["address"] = from_address
    answer = rest.who_can(session.admin, query=query)
    if output == "table":
        show_rows(output, answer["holders"], ("principal", "decided_by", "rule"))
        if not answer["complete"]:
            click.echo("There are more users than were looked at.", err=True)
    else:
        show_one(output, answer)


@authz.command("describe")
@click.argument("principal", metavar="user:NAME|group:NAME", required=False)
@output_option
@pass_session
def describe(session: CliSession, principal: str | None, output: str) -> None:
    """List what ACLs, roles and policies say about somebody; yourself by default."""
    query = {} if principal is None else {"principal": principal}
    answer = rest.permissions(session.admin, query=query)
    if output != "table":
        show_one(output, answer)
        return
    facts = {name: answer.get(name) for name in ("principal", "realm", "groups", "roles", "scope")}
    facts["disabled"] = answer.get("disabled") or None
    show_one(output, {name: value for name, value in facts.items() if value is not None})
    show_rows(output, answer["effects"], ("effect", "operation", "resource", "host", "via"))
    if answer["not_listed"]:
        asked = ", ".join(answer["not_listed"])
        click.echo(f"{asked} decides too and can only be asked: see `rivven authz explain`.", err=True)


def _print_explanation(answer: dict[str, Any]) -> None:
    decision = "ALLOWED" if answer["allowed"] else "DENIED"
    question = f"{answer['principal']} {answer['action']} {answer['resource']} from {answer['address']}"
    where = f" in {answer['realm']}" if "realm" in answer else ""
    click.echo(visible(f"{decision}: {question}{where}"))
    if answer.get("disabled"):
        click.echo("  the user is disabled, and can do nothing until `rivven user enable`")
    for name in ("groups", "roles", "scope"):
        if answer[name]:
            click.echo(visible(f"  {name}: {', '.join(answer[name])}"))
    for operation in answer["operations"]:
        word = "allowed" if operation["allowed"] else "denied"
        click.echo(visible(f"  {operation['operation']}: {word}: {operation['reason']}"))
        for verdict in operation["verdicts"]:
            click.echo(visible(f"    {verdict['engine']}: {verdict['verdict']}: {verdict['reason']}"))
        for denial in operation["denials"]:
            click.echo(visible(f"    in the way: {denial['engine']}: {denial['reason']}"))
        for remedy in operation["remedies"]:
            click.echo(visible(f"    would allow it: {remedy['command']}"))
        if note := operation.get("note"):
            click.echo(visible(f"    {note}"))
