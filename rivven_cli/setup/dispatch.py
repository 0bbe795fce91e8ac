"""Runs the job that the options of `rivven setup` ask for."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import click
from click.core import ParameterSource

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done, warn
from rivven_cli.pasted_commands import TYPED
from rivven_cli.setup.backup_job import change_backup
from rivven_cli.setup.backup_target import describe_what_to_keep, parse_backup
from rivven_cli.setup.certificates import CA_FOLDER, Issuer, OwnCertificates
from rivven_cli.setup.deployment import Deployment, Member
from rivven_cli.setup.first_day import set_up
from rivven_cli.setup.host_names import find_unresolved, parse_hosts
from rivven_cli.setup.job import Backup
from rivven_cli.setup.job_folders import Outcome, report_outcome, write_folders
from rivven_cli.setup.node_jobs import NodeOptions, add_nodes, replace_node
from rivven_cli.setup.renewal import renew_certificates
from rivven_cli.setup.restore_job import restore_node
from rivven_cli.setup.secret_rotation import rotate_secret
from rivven_cli.setup.source import Source
from rivven_client.profile import profiles_path


@dataclass
class Options:
    hosts: tuple[str, ...]
    out: Path
    name: str
    use: bool
    add: bool
    replace: int | None
    restore: bool
    renew: bool
    rotate_secret: bool
    backup: str | None
    backup_credentials: Path | None
    same_disk: bool
    source: str | None
    keyrings: tuple[Path, ...]
    saved_keyrings: tuple[Path, ...]
    racks: tuple[str, ...]
    provider_keys: tuple[str, ...]
    pki: Path | None
    passphrase_file: Path | None
    certificates: tuple[Path, ...]
    keys: tuple[Path, ...]
    ca: Path | None
    apply: Path | None
    update_unit: bool
    output: str


def run_job(options: Options, *, is_first_day: bool) -> None:
    options.hosts = parse_hosts(options.hosts)
    own = _own_certificates(options)
    backup = _backup(options)
    if options.apply is not None or options.update_unit:
        _change_this_node(options)
    elif is_first_day:
        set_up(options.hosts, options.out, options.name, own, backup, options.output, use=options.use)
    else:
        _run_later_job(options, own, backup)


def _own_certificates(options: Options) -> OwnCertificates | None:
    if not options.certificates and not options.keys and options.ca is None:
        return None
    if not options.certificates or options.ca is None or len(options.keys) != len(options.certificates):
        raise click.UsageError("Your own certificates need --ca, --certificate, and a --key for each.")
    if options.pki is not None or options.passphrase_file is not None:
        raise click.UsageError("--pki and --passphrase-file cannot be used with your own certificates.")
    return OwnCertificates(options.ca, list(zip(options.certificates, options.keys, strict=True)))


def _backup(options: Options) -> Backup | None:
    if options.backup is not None:
        return parse_backup(options.backup, options.backup_credentials, same_disk=options.same_disk)
    if options.backup_credentials is not None or options.same_disk:
        raise click.UsageError("--backup-credentials and --same-disk need --backup.")
    return None


def _change_this_node(options: Options) -> None:
    from rivven_cli.setup.applying import apply_folder  # Only a node needs these.
    from rivven_cli.setup.service import Service
    from rivven_cli.setup.unit_files import update_unit

    if os.geteuid() != 0:
        raise CommandFailed("only root can change the service", "run it with sudo", Exit.DENIED)
    result = update_unit(Service()) if options.apply is None else apply_folder(options.apply, Service())
    report_done(options.output, result, {"result": result})


def _run_later_job(options: Options, own: OwnCertificates | None, backup: Backup | None) -> None:
    deployment = Deployment(_profile_name(options.name))
    trusted = None if options.restore and not deployment.has_profile else deployment.ca
    issuer = Issuer(options.pki or options.out / CA_FOLDER, own, trusted, options.passphrase_file)
    outcome, members = _plan_job(options, deployment, issuer, backup)
    _refuse_to_replace_source(options, outcome)
    write_folders(options.out, outcome.folders)
    if members is not None:
        deployment.update_profile(members)
    for host in find_unresolved(options.hosts):
        warn(f"warning: {host} does not resolve on this machine. If it is mistyped, run this command again.")
    if backup is not None and backup.is_on and outcome.folders:
        outcome = outcome._replace(lines=[describe_what_to_keep(profiles_path(os.environ)), *outcome.lines])
    report_outcome(options.output, options.out, outcome)


def _plan_job(
    options: Options, deployment: Deployment, issuer: Issuer, backup: Backup | None
) -> tuple[Outcome, Sequence[Member] | None]:
    """Returns what to write, and the nodes that the profile must name, if those are known."""
    if options.add:
        return add_nodes(deployment, _node_options(options, issuer, backup), options.out)
    if options.replace is not None:
        return replace_node(deployment, options.replace, _node_options(options, issuer, backup))
    if options.restore:
        issuer.require_pairs_for(1)
        keyrings = options.keyrings + options.saved_keyrings
        return restore_node(deployment, Source(str(options.source)), keyrings, issuer, backup), None
    if options.renew:
        return renew_certificates(deployment, issuer)
    if options.rotate_secret:
        return rotate_secret(deployment, options.out), deployment.members
    assert backup is not None
    return change_backup(deployment, backup), deployment.members


def _profile_name(name: str) -> str:
    """`rivven --profile NAME setup` must not act on production instead."""
    context = click.get_current_context()
    typed = dict(context.meta.get(TYPED, {}))
    if context.get_parameter_source("name") is ParameterSource.DEFAULT:
        name = typed.get("--profile", name)
    if typed.pop("--profile", name) != name or typed:
        raise click.UsageError("A job takes its connection only from the profile that --name names.")
    return name


def _node_options(options: Options, issuer: Issuer, backup: Backup | None) -> NodeOptions:
    if options.add and not options.hosts:
        raise click.UsageError("--add needs a HOST for each new node.")
    if not options.add and len(options.hosts) > 1:
        raise click.UsageError("--replace takes at most one HOST.")
    nodes = len(options.hosts) or 1
    for flag, values in (("--rack", options.racks), ("--provider-key", options.provider_keys)):
        if len(values) not in (0, nodes):
            raise click.UsageError(f"Give {flag} once for each new node.")
    issuer.require_pairs_for(nodes)
    return NodeOptions(
        str(options.source), options.hosts, options.racks, options.provider_keys, issuer, backup
    )


def _refuse_to_replace_source(options: Options, outcome: Outcome) -> None:
    """A folder of the first day may be the operator's only saved copy of the node's files."""
    for folder in outcome.folders if options.source is not None else ():
        target = options.out / f"node-{folder.number}"
        if not folder.etc and Path(str(options.source)).resolve().is_relative_to(target.resolve()):
            hint = "give the node's own /etc/rivven with --from, or name another folder with --out"
            raise CommandFailed(f"{options.source} would be replaced by a new {target}", hint, Exit.REFUSED)
