"""`rivven rbac`: a tenant's policies and role memberships, for its administrators and their delegates."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click

from rivven_cli.access_removal import AccessChange, role_sources
from rivven_cli.effects import change_each
from rivven_cli.output import (
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    warn,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_client.admin.rbac import RbacApi

_role = click.argument(
    "role",
    metavar="ROLE",
    callback=lambda _ctx, _argument, name: name if ":" in (name or "") else f"role:{name}",
)
_action = click.argument("action")
_object = click.argument("object_", metavar="OBJECT")
_members = click.argument("members", metavar="user:NAME|group:NAME...", nargs=-1, required=True)


def _api(session: CliSession, *, dry_run: bool = False) -> RbacApi:
    from rivven_client.admin.rbac import RbacApi

    return RbacApi(session.admin.dry_run() if dry_run else session.admin)


def _name_realm_of(session: CliSession, object_: str) -> None:
    """A policy is stored where its object lies, which need not be the login's namespace."""
    from rivven_client.admin.rbac import realm_of_object

    session.notice.name(realm_of_object(object_))


@click.group()
def rbac() -> None:
    """Manage a tenant's policies, and who has its roles.

    Objects are tenant:T, namespace:T/N, namespace:T/*, and stream:, cache:, group: or transactional-id: with
    T/N/NAME. Actions are tenant.manage, ns.manage, stream.publish, stream.subscribe, stream.manage,
    cache.read, cache.write, cache.manage, erase, rbac.view, rbac.policy.manage and rbac.assignment.manage.
    """


@rbac.command("create")
@_role
@_action
@_object
@output_option
@pass_session
def create(session: CliSession, role: str, action: str, object_: str, output: str) -> None:
    """Create a policy that gives a tenant's role a permission, such as reading a topic (a stream).

    For example: rivven rbac create role:shipping stream.subscribe stream:acme/prod/orders
    """
    _name_realm_of(session, object_)
    _api(session).add(role, action, object_)
    report_done(
        output, f"{role} has {action} on {object_}", {"subject": role, "action": action, "object": object_}
    )


@rbac.command("delete")
@_role
@_action
@_object
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, role: str, action: str, object_: str, dry_run: bool, output: str) -> None:
    """Delete a policy. The role keeps its members."""
    _name_realm_of(session, object_)
    if dry_run:
        _api(session, dry_run=True).remove(role, action, object_)
        report_dry_run(
            output,
            f"take {action} on {object_} from {role}",
            {"subject": role, "action": action, "object": object_},
        )
        return
    effect = AccessChange(session)
    # Asked first, while the policy still counts among the role's rights.
    effect.add_remaining_access(partial(role_sources, effect.asking, role.partition(":")[2], "remaining"))
    _api(session).remove(role, action, object_)
    facts = {"subject": role, "action": action, "object": object_}
    effect.report(output, f"removed {action} on {object_} from {role}", facts)


@rbac.command("list")
@click.option("--groupings", is_flag=True, help="List who has which role instead.")
@output_option
@pass_session
def list_(session: CliSession, groupings: bool, output: str) -> None:
    """List the policies that you may view."""
    if groupings:
        show_rows(output, _api(session).groupings(), ("role", "user", "namespace"))
    else:
        show_rows(output, _api(session).policies(), ("subject", "action", "object"))


@rbac.command("grant")
@_role
@_members
@output_option
@pass_session
def grant(session: CliSession, role: str, members: tuple[str, ...], output: str) -> None:
    """Grant a role to users and groups: rivven rbac grant role:shipping user:bob.

    It holds in the namespace of your login or of --namespace, or with --tenant in the whole tenant.
    """
    api = _api(session)
    for member in members:
        api.assign(role, member)
    report_done(output, f"assigned {role} to {', '.join(members)}", {"role": role, "assigned": list(members)})


@rbac.command("revoke")
@_role
@_members
@dry_run_option
@output_option
@pass_session
def revoke(session: CliSession, role: str, members: tuple[str, ...], dry_run: bool, output: str) -> None:
    """Revoke a role from users and groups. This applies from their next request."""
    members = tuple(dict.fromkeys(members))
    if dry_run or len(members) > 1:
        for member in members:
            _api(session, dry_run=True).unassign(role, member)
    if dry_run:
        report_dry_run(
            output, f"take {role} from {', '.join(members)}", {"role": role, "members": list(members)}
        )
        return
    unassign = partial(_api(session).unassign, role)
    change_each(members, unassign, lambda done: warn(f"{role} was taken only from {', '.join(done)}"))
    effect = AccessChange(session)
    for member in members:
        named = f"user:{member[2:]}" if member.startswith("p:") else member
        effect.add_remaining_access(
            partial(role_sources, effect.asking, role.partition(":")[2], "remaining", named)
        )
    facts = {"role": role, "unassigned": list(members)}
    effect.report(output, f"took {role} from {', '.join(members)}", facts)


@click.command()
@output_option
@pass_session
def whoami(session: CliSession, output: str) -> None:
    """Show your authenticated principal, tenant and namespace."""
    show_one(output, rest.whoami(session.discover_admin()))
