"""`rivven role`: create, change, list, describe, delete, grant, revoke - roles, over the Admin API."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import click

from rivven_cli.access_removal import AccessChange, required_sources, role_sources
from rivven_cli.acl_parsing import RESOURCE_TYPES
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.known_names import known_names, normalize_principal, other_spellings
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    warn,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.names import without_type
from rivven_shared.names.principals import split_principal

if TYPE_CHECKING:
    from rivven_shared.admin_answers import PermissionEntry

_name = click.argument("name", callback=lambda _ctx, _argument, name: name and without_type("role", name))
_permissions = click.option(
    "--permission",
    "permissions",
    multiple=True,
    metavar="RESOURCE:ACTIONS",
    help="topic:orders-*:produce,describe, cluster:describe, *:list; repeatable.",
)
_description = click.option("--description", default="", metavar="TEXT", help="What the role is for.")


@click.group()
def role() -> None:
    """Create roles, and grant them to users and groups. Built-in: admin, producer, consumer, readonly."""


@role.command("create")
@_name
@_permissions
@_description
@click.option("--replace", "replace_", is_flag=True, help="Change the role if it exists.")
@click.option(
    "--grant",
    "members",
    multiple=True,
    metavar="user:NAME",
    help="A user or group to grant it to; repeatable.",
)
@output_option
@pass_session
def create(
    session: CliSession,
    name: str,
    permissions: tuple[str, ...],
    description: str,
    replace_: bool,
    members: tuple[str, ...],
    output: str,
) -> None:
    """Create a role: rivven role create shipping --permission 'topic:orders-*:consume'."""
    if not permissions:
        raise click.UsageError("Give at least one --permission.")
    body = {"description": description, "permissions": [_parse_permission(text) for text in permissions]}
    what = "created"
    effect = AccessChange(session)
    try:
        references = rest.create_role(session.admin, body={"name": name, **body}).get("references", [])
    except ClientFailed as failure:
        if not replace_ or failure.kind is not FailureKind.EXISTS:
            raise
        with _translating_conflicts():
            answer = rest.put_role(session.admin, name, body=body)
        effect.add_remaining_access(partial(required_sources, answer.get("remaining")))
        what, references = "changed", []
    for reference in references:
        warn(f"already applies to role {name}: {reference}")
    if members:
        _add_members(session, name, members)
    effect.report(output, f"role {name} {what}", {"role": name})


@role.command("list")
@output_option
@pass_session
def list_(session: CliSession, output: str) -> None:
    """List roles and where they are defined."""
    rows = [
        {**role, "permissions": [_format_permission(permission) for permission in role["permissions"]]}
        for role in rest.list_roles(session.admin)
    ]
    show_rows(output, rows, ("name", "source", "permissions", "description"))


@role.command("describe")
@_name
@output_option
@pass_session
def describe(session: CliSession, name: str, output: str) -> None:
    """Show a role and who has it."""
    found = rest.get_role(session.admin, name)
    permissions = [_format_permission(permission) for permission in found["permissions"]]
    show_one(output, {**found, "permissions": permissions, **_describe_members(session, name, output)})


def _describe_members(session: CliSession, name: str, output: str) -> dict[str, list[str]]:
    """A table marks the suspended members. For a program they are named again, so `members` stays plain."""
    found = list(rest.list_members(session.admin, name))
    members = [each["member"] for each in found]
    suspended = [each["member"] for each in found if each.get("suspended")]
    if output == "table":
        return {"members": [f"{each} (suspended)" if each in suspended else each for each in members]}
    return {"members": members} | ({"suspended_members": suspended} if suspended else {})


@role.command("delete")
@_name
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Delete a role, and revoke it from all users and groups."""
    if dry_run:
        source = rest.get_role(session.admin, name)["source"]
        if source != "metadata":
            raise CommandFailed(
                f"role {name} cannot be deleted by a command, because its source is {source}", "", Exit.EXISTS
            )
        facts = _describe_members(session, name, output)
        members = ", ".join(facts["members"]) or "nobody"
        report_done(output, f"role {name} would go, and be taken from {members}", {"role": name, **facts})
        return
    confirm(f"Delete role {name} and take it from everybody?", yes)
    effect = AccessChange(session)
    effect.add_remaining_access(
        partial(role_sources, effect.asking, name, "remaining")
    )  # Afterwards it has no members.
    with _translating_conflicts():
        rest.delete_role(session.admin, name)
    stays = f"stays, and would apply to a new role {name}"
    effect.add_remaining_access(
        lambda: [f"{stays}: {each}" for each in role_sources(effect.asking, name, "references")]
    )
    effect.report(output, f"deleted role {name}", {"deleted": name})


@role.command("grant")
@_name
@click.argument("members", metavar="user:NAME|group:NAME...", nargs=-1, required=True)
@output_option
@pass_session
def grant(session: CliSession, name: str, members: tuple[str, ...], output: str) -> None:
    """Grant a role to users and groups."""
    changed = _add_members(session, name, members)
    if changed:
        message = f"granted {name} to {', '.join(changed)}"
    else:
        message = f"nothing changed: all these principals already have the role {name}"
    report_done(output, message, {"granted": changed})


def _warn_of_tokens(session: CliSession, members: list[str]) -> None:
    """Whoever has made a token for another user may still have its secret, and gains with that user."""
    owners = {f"User:{name}" for kind, name in map(split_principal, members) if kind == "User"}
    if not owners:
        return
    with suppress(ClientFailed):  # The right to grant need not include that to list tokens.
        for token in rest.list_tokens(session.admin):
            owner, creator = token["owner"], token["creator"]
            if token["state"] == "active" and owner in owners and creator != owner:
                warn(
                    f"within its scope, token {token['id']} gets the role too: {creator} made it for {owner}"
                )


def _add_members(session: CliSession, name: str, members: tuple[str, ...]) -> list[str]:
    """Returns the new members. A role may carry a denial, which a misspelt member would escape unnoticed."""
    known = known_names(session)  # Afterwards, the grant would vouch for its own spelling.
    meant = [normalize_principal(session, each) for each in members]
    answer = rest.add_members(session.admin, name, meant)
    changed = answer["changed"]
    misspelt = [unknown.as_clause() for unknown in filter(None, map(known.misspelt, meant))]
    for warning in dict.fromkeys([*misspelt, *answer.get("warnings", ())]):
        warn(f"warning: {warning}")
    _warn_of_tokens(session, changed)
    return changed


@role.command("revoke")
@_name
@click.argument("members", metavar="user:NAME|group:NAME...", nargs=-1, required=True)
@dry_run_option
@output_option
@pass_session
def revoke(session: CliSession, name: str, members: tuple[str, ...], dry_run: bool, output: str) -> None:
    """Revoke a role from users and groups. This applies from their next request; connections stay open."""
    members = tuple(_stored_member(session, name, member) for member in members)
    if dry_run or len(members) > 1:
        with _translating_conflicts():
            for member in members:
                rest.remove_member(session.admin.dry_run(), name, member)
    if dry_run:
        report_dry_run(
            output, f"take {name} from {', '.join(members)}", {"role": name, "members": list(members)}
        )
        return
    effect = AccessChange(session)
    changed: list[str] = []
    try:
        for member in members:
            with _translating_conflicts():
                answer = rest.remove_member(session.admin, name, member)
            changed += answer["changed"]
            if len(members) == 1:
                effect.add_remaining_access(partial(required_sources, answer.get("remaining")))
    except ClientFailed:
        if changed:
            warn(f"{name} was revoked only from {', '.join(changed)}")
        raise
    if len(members) > 1:  # One may have had the role through another, so only the last state counts.
        for member in changed:
            effect.add_remaining_access(partial(role_sources, effect.asking, name, "remaining", member))
    if subjects := [member for member in changed if "=" in member]:
        effect.add_remaining_access(partial(_remaining_member_warnings, effect.asking, name, subjects))
    effect.report(output, f"revoked {name} from {', '.join(changed)}", {"revoked": changed})


def _remaining_member_warnings(session: CliSession, name: str, subjects: list[str]) -> Iterator[str]:
    stored = [each["member"] for each in rest.list_members(session.admin, name)]
    for subject in subjects:
        for other in other_spellings(subject, stored):
            yield f"the same subject is still a member of {name}, as {other}"


def _stored_member(session: CliSession, name: str, member: str) -> str:
    """Reads a member as `role grant` does, unless the role has this very text: that must stay removable."""
    if "=" not in member:
        return member
    with suppress(ClientFailed):  # A deleted role has no list, but can still be revoked.
        members = {split_principal(each["member"]) for each in rest.list_members(session.admin, name)}
        if split_principal(member) not in members:
            return normalize_principal(session, member)
    return member


@contextmanager
def _translating_conflicts() -> Iterator[None]:
    """A conflict here is about the source of a role or member, and not about a name that is taken."""
    try:
        yield
    except ClientFailed as failure:
        if failure.kind is FailureKind.EXISTS:
            failure.hint = "change it where it is defined; the broker reloads its files by itself"
        raise


def _parse_permission(text: str) -> dict[str, object]:
    resource, colon, actions = text.rpartition(":")
    if not colon or not resource or not actions:
        raise click.UsageError(f"A permission is written RESOURCE:ACTION,ACTION, not {text!r}.")
    if resource.lower() in RESOURCE_TYPES and resource.lower() != "cluster":  # Only the cluster has no name.
        reason = f"the permission {text!r} lacks its action, or the name of the {resource}"
        raise CommandFailed(reason, "write TYPE:NAME:ACTION, such as topic:orders:consume", Exit.REFUSED)
    return {"resource": resource, "actions": actions.split(",")}


def _format_permission(permission: PermissionEntry) -> str:
    return f"{permission['resource']}:{','.join(permission['actions'])}"
