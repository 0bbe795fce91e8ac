"""`rivven apply` makes a cluster match files, and `rivven export` writes such a file."""

from __future__ import annotations

import re
from pathlib import Path

import click

from rivven.text import visible
from rivven_cli.output import dry_run_option, output_option, show_one
from rivven_cli.session import CliSession, pass_session

GUARDED = ("topics", "tenants", "namespaces", "masks", "denials", "bridges", "schemas")


def _parse_allow_delete(
    _context: click.Context, _option: click.Parameter, given: tuple[str, ...]
) -> set[str]:
    kinds = {word.strip().lower().removesuffix("s") + "s" for each in given for word in each.split(",")}
    if not kinds <= set(GUARDED):
        raise click.BadParameter(
            f"the kind of resource must be one of {', '.join(GUARDED)}; removing anything else needs only "
            "--prune."
        )
    return kinds | ({"namespaces"} if "tenants" in kinds else set())


@click.command()
@click.option(
    "-f",
    "--file",
    "paths",
    type=click.Path(path_type=Path, exists=True, allow_dash=True),
    multiple=True,
    metavar="FILE|DIR|-",
    help="YAML or JSON, a directory of such files, or - for stdin; repeatable.",
)
@click.option("-R", "--recursive", is_flag=True, help="Also read the subfolders of a directory.")
@click.option(
    "--secrets",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar="DIR",
    help="The passwords of Strimzi's KafkaUsers, as DIR/SECRET/KEY.",
)
@click.option(
    "--list-sets", is_flag=True, help="Only list the sets, or with --name the resources that one has created."
)
@click.option(
    "--name", metavar="SET", help="The name of the set. The cluster records which resources it creates."
)
@click.option(
    "--prune", is_flag=True, help="Delete resources that the set created and no files need any more."
)
@click.option(
    "--allow-delete",
    "allowed",
    multiple=True,
    metavar="KIND",
    callback=_parse_allow_delete,
    help=f"Allow deleting or weakening {', '.join(GUARDED)}; repeatable.",
)
@click.option(
    "--take-over",
    multiple=True,
    metavar="SET",
    help="Move into this set what the files list and SET owns, and overwrite SET's values; repeatable.",
)
@dry_run_option
@output_option
@pass_session
def apply(
    session: CliSession,
    paths: tuple[Path, ...],
    recursive: bool,
    secrets: Path | None,
    list_sets: bool,
    name: str | None,
    prune: bool,
    allowed: set[str],
    take_over: tuple[str, ...],
    dry_run: bool,
    output: str,
) -> None:
    """Make topics, queues, schemas, users, roles, ACLs, quotas, tenants, rules and bridges match a file."""
    if name is not None and not re.fullmatch("[A-Za-z0-9._-]{1,100}", name):
        raise click.UsageError("--name must be up to 100 letters, digits, '.', '_' and '-'.")
    if prune and name is None:
        raise click.UsageError(
            "--prune needs --name: it removes only resources that an earlier apply with the same --name "
            "has created."
        )
    if take_over and name is None:
        raise click.UsageError("--take-over needs --name: the set that takes the resources over.")
    if list_sets and (paths or recursive or secrets or prune or allowed or take_over):
        raise click.UsageError("--list-sets takes only --name and --output.")
    if not list_sets and not paths:
        raise click.UsageError("Missing option '-f' / '--file'.")
    from rivven_cli.applying.files import read_entries
    from rivven_cli.applying.run import apply_entries, show_sets

    if list_sets:
        show_sets(session, name, output)
    else:
        entries = read_entries(paths, recursive=recursive, secrets=secrets)
        apply_entries(
            session, entries, name, allowed, output, prune=prune, dry_run=dry_run, take_over=take_over
        )


@click.command()
@click.option("-o", "--output", type=click.Choice(("yaml", "json"), case_sensitive=False), default="yaml")
@pass_session
def export(session: CliSession, output: str) -> None:
    """Print the resources as a file for `rivven apply`, and name what it leaves out."""
    from rivven_cli.applying.export import export_resources

    resources, remarks = export_resources(session)
    show_one(output, resources)
    if output == "yaml":
        for remark in remarks:
            click.echo(f"# {visible(remark)}")
