"""`rivven namespace`: the namespaces of a tenant, for its administrators and for the operator."""

from __future__ import annotations

import click

from rivven_cli.exits import timeout_hint
from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest

quota_option = click.option(
    "--quota",
    "quotas",
    multiple=True,
    metavar="NAME=VALUE",
    help="A quota, such as topics=1000 or storage=1TiB. Repeatable.",
)
remove_quota_option = click.option(
    "--remove-quota",
    "removed",
    multiple=True,
    metavar="NAME",
    help="The name of a quota to remove. Repeatable.",
)
_name_argument = click.argument("name", metavar="TENANT/NAMESPACE")


def parse_quota_changes(quotas: tuple[str, ...], removed: tuple[str, ...] = ()) -> dict[str, str | None]:
    """Returns the quota changes of --quota and --remove-quota, with None for a removal. Raises UsageError."""
    given = parse_name_values(quotas, "--quota")
    if both := given.keys() & set(removed):
        raise click.UsageError(f"The quota {min(both)} is both set and removed.")
    return {**given, **dict.fromkeys(removed)}


def describe_contents(used: dict[str, int]) -> str:
    """Formats how many namespaces, topics and users a deletion would remove, as in `3 topics, 2 users`."""
    return ", ".join(f"{used[kind]} {kind}" for kind in ("namespaces", "topics", "users") if kind in used)


@click.group()
def namespace() -> None:
    """Create, list and delete the namespaces of a tenant."""


@namespace.command("create")
@_name_argument
@quota_option
@output_option
@pass_session
def create(session: CliSession, name: str, quotas: tuple[str, ...], output: str) -> None:
    """Create a namespace. Its clients authenticate as USER@TENANT/NAMESPACE."""
    from rivven_client.admin.tenants import create_namespace

    report_done(
        output,
        f"namespace {name} created",
        create_namespace(session.admin, name, parse_quota_changes(quotas)),
    )


@namespace.command("list")
@click.argument("tenant", required=False)
@output_option
@pass_session
def list_(session: CliSession, tenant: str | None, output: str) -> None:
    """List the namespaces of a tenant: by default your own, and for the cluster's operator those of all."""
    from rivven_client.admin.tenants import list_namespaces

    show_rows(output, list_namespaces(session.admin, tenant), ("name", "state", "used", "quotas"))


@namespace.command("describe")
@_name_argument
@output_option
@pass_session
def describe(session: CliSession, name: str, output: str) -> None:
    """Show a namespace with its quotas."""
    from rivven_client.admin.tenants import namespace_parts

    show_one(output, rest.get_namespace(session.admin, *namespace_parts(name)))


@namespace.command("alter")
@_name_argument
@quota_option
@remove_quota_option
@output_option
@pass_session
def alter(
    session: CliSession, name: str, quotas: tuple[str, ...], removed: tuple[str, ...], output: str
) -> None:
    """Change the quotas of a namespace. Other quotas are unchanged."""
    from rivven_client.admin.tenants import namespace_parts

    if not quotas and not removed:
        raise click.UsageError("Give --quota or --remove-quota.")
    changed = rest.change_namespace(
        session.admin, *namespace_parts(name), body={"quotas": parse_quota_changes(quotas, removed)}
    )
    report_done(output, f"namespace {name} changed", changed)


@namespace.command("delete")
@_name_argument
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Delete a namespace with its topics, groups, ACLs, and masking and validation rules.

    Its sessions are closed, and the namespaces that import its topics lose them. This cannot be undone: no
    grace period or deletion protection applies.
    """
    from rivven_client.admin.tenants import END_SECONDS, namespace_parts

    parts = namespace_parts(name)
    effect = "ends its exports and cannot be undone: no grace period or deletion protection applies"
    if dry_run:
        rest.delete_namespace(session.admin.dry_run(), *parts)
        used = rest.get_namespace(session.admin, *parts)["used"]
        change = f"delete namespace {name} with {describe_contents(used)}; this {effect}"
        report_dry_run(output, change, {"name": name, "used": used, "warning": f"this {effect}"})
        return
    confirm(f"This {effect}. Delete namespace {name} with all its topics?", yes)
    with timeout_hint("a deletion that has begun goes on by itself once nothing holds it up"):
        rest.delete_namespace(session.admin_with_timeout(END_SECONDS), *parts)
    report_done(output, f"namespace {name} deleted", {"name": name})
