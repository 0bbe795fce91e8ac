"""`rivven quota`: alter, list, delete - how much users, clients, addresses and topics may use."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import click

from rivven_cli.known_names import normalize_principal, plain_name
from rivven_cli.output import (
    dry_run_option,
    format_field,
    output_option,
    report_done,
    report_dry_run,
    show_rows,
    warn,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import convert_setting_units
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed
from rivven_shared.names import without_type

DEFAULT = "<default>"
"""The entity name of the default quota, which applies to every entity that has no quota of its own."""

_ENTITY = (
    click.option(
        "--user", metavar="NAME", help="A user; <default> applies to users without their own quota."
    ),
    click.option("--client-id", metavar="NAME", help="A client id; may go with --user."),
    click.option("--ip", metavar="ADDRESS", help="An address (for connection_creation_rate)."),
    click.option("--topic", metavar="NAME", help="A topic (for the byte rates)."),
)


def entity_options(command: Any) -> Any:
    """The options that name whom a quota is for."""
    for option in reversed(_ENTITY):
        command = option(command)
    return command


@click.group()
def quota() -> None:
    """Alter, list and delete quotas. A client that exceeds one is throttled, not rejected."""


@quota.command("alter")
@entity_options
@click.argument("values", metavar="QUOTA=NUMBER...", nargs=-1, required=True)
@output_option
@pass_session
def alter(session: CliSession, /, values: tuple[str, ...], output: str, **entity: str | None) -> None:
    """Set quotas: producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate,
    connection_creation_rate. A byte rate may be written as 10MiB."""
    numbers = dict[str, float | None](map(_parse_quota, values))
    _alter(session, _normalize_entity(session, _entity_from_options(entity)), numbers, "set", output)


@quota.command("delete")
@entity_options
@click.argument("names", metavar="QUOTA...", nargs=-1, required=True)
@dry_run_option
@output_option
@pass_session
def delete(
    session: CliSession, /, names: tuple[str, ...], dry_run: bool, output: str, **entity: str | None
) -> None:
    """Delete quotas."""
    written, values = _entity_from_options(entity), dict.fromkeys(names)
    named = _normalize_entity(session, written)
    if named != written and any(each["entity"] == written for each in rest.list_quotas(session.admin)):
        named = written  # It was stored with the wrong spelling.
    if dry_run:
        rest.change_quota(session.admin.dry_run(), named, values)
        report_dry_run(output, f"delete {', '.join(names)}", {"entity": named, "values": values})
        return
    before = None
    with suppress(ClientFailed):  # Only the warning needs it.
        before = {each["key"]: each["values"] for each in rest.list_quotas(session.admin)}
    key = _alter(session, named, values, "removed", output)
    if before is not None and (absent := [name for name in names if name not in before.get(key, ())]):
        warn(f"warning: {key} had no quota {', '.join(absent)}; see `rivven quota list`")


@quota.command("list")
@output_option
@pass_session
def list_(session: CliSession, output: str) -> None:
    """List every quota."""
    rows = [
        {
            "entity": quota["key"],
            "quota": name,
            "value": format_field(name, value, exact=True) if output == "table" else value,
        }
        for quota in rest.list_quotas(session.admin)
        for name, value in quota["values"].items()
    ]
    show_rows(output, rows, ("entity", "quota", "value"))


def _alter(
    session: CliSession,
    entity: dict[str, str | None],
    values: dict[str, float | None],
    verb: str,
    output: str,
) -> str:
    """Returns the entity's key."""
    answer = rest.change_quota(session.admin, entity, values)
    report_done(output, f"{', '.join(values)} {verb} for {answer['key']}", answer)
    for why in answer.get("warnings", ()):
        warn(f"warning: the quota matches nothing: {why}")
    return str(answer["key"])


def _normalize_entity(session: CliSession, entity: dict[str, str | None]) -> dict[str, str | None]:
    """Reads a user and a topic also as `acl create` takes them."""
    meant = dict(entity)
    if user := entity.get("user"):
        meant["user"] = normalize_principal(
            session, f"User:{plain_name(session, 'User', user)}"
        ).removeprefix("User:")
    if topic := entity.get("topic"):
        meant["topic"] = without_type("topic", topic)
    return meant


def _entity_from_options(options: dict[str, str | None]) -> dict[str, str | None]:
    given = {name.replace("_", "-"): value for name, value in options.items() if value is not None}
    if not given:
        raise click.UsageError("Say whom the quota is for: --user, --client-id, --ip or --topic.")
    return {name: None if value == DEFAULT else value for name, value in given.items()}


def _parse_quota(text: str) -> tuple[str, float]:
    name, _, number = text.partition("=")
    try:
        return name, float(convert_setting_units({name: number})[name])
    except ValueError:
        raise click.UsageError(f"A quota is written NAME=NUMBER, not {text!r}.") from None
