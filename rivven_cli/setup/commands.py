"""`rivven setup`: its options, and which job they ask for."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, report_done, warn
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

_FILE = click.Path(path_type=Path, exists=True, dir_okay=False)
_DIRECTORY = click.Path(path_type=Path, exists=True, file_okay=False)

_FIRST_DAY = "first_day"
_OWN_CERTIFICATES = ("certificates", "keys", "ca")
_ISSUING = (*_OWN_CERTIFICATES, "pki", "passphrase_file")
_BACKUP = ("backup", "backup_credentials", "same_disk")
_NEW_NODES = ("hosts", "source", "racks", "provider_keys", *_ISSUING)

_OPTIONS_OF_JOBS = {
    "add": ("out", "name", *_NEW_NODES, *_BACKUP),
    "replace": ("out", "name", *_NEW_NODES),
    "restore": ("out", "name", "source", "keyrings", *_ISSUING, *_BACKUP),
    "renew": ("out", "name", *_ISSUING),
    "rotate_secret": ("out", "name"),
    "apply": (),
    _FIRST_DAY: ("out", "name", "hosts", "use", *_OWN_CERTIFICATES, *_BACKUP),
    "backup": ("out", "name", *_BACKUP),
}
"""Each job with the other options that it takes. The first one that is asked for counts."""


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
    racks: tuple[str, ...]
    provider_keys: tuple[str, ...]
    pki: Path | None
    passphrase_file: Path | None
    certificates: tuple[Path, ...]
    keys: tuple[Path, ...]
    ca: Path | None
    apply: Path | None
    output: str


@click.command()
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="rivven-setup",
    show_default=True,
    metavar="DIR",
    help="Where the nodes' folders are written.",
)
@click.option("--name", default="production", show_default=True, metavar="NAME", help="The profile's name.")
@click.option("--use", is_flag=True, help="Make the new profile the default one.")
@click.option("--add", is_flag=True, help="Add the HOSTs as nodes, also to a single node.")
@click.option(
    "--replace", type=click.IntRange(0), metavar="ID", help="Replace a lost node, on its own host or on HOST."
)
@click.option("--restore", is_flag=True, help="Bring a lost single node back from its backup.")
@click.option("--renew", is_flag=True, help="Give all nodes new keys and certificates.")
@click.option("--rotate-secret", is_flag=True, help="Take the next of three steps to a new cluster secret.")
@click.option(
    "--backup",
    metavar="TARGET",
    help="Back up to an absolute path, or to s3://BUCKET/PREFIX[?region=NAME&endpoint=URL]; or off.",
)
@click.option(
    "--backup-credentials",
    type=_FILE,
    metavar="FILE",
    help="The bucket's access key, as in ~/.aws/credentials.",
)
@click.option("--same-disk", is_flag=True, help="Accept a backup folder on the root's or the data's disk.")
@click.option(
    "--from",
    "source",
    metavar="DIR|USER@HOST",
    help="The /etc/rivven that a new node inherits: a directory, or a node to read it from by ssh.",
)
@click.option(
    "--keyring", "keyrings", multiple=True, type=_FILE, metavar="FILE", help="A saved keyring; repeatable."
)
@click.option("--rack", "racks", multiple=True, metavar="NAME", help="The rack of each new node, in order.")
@click.option(
    "--provider-key",
    "provider_keys",
    multiple=True,
    metavar="NAME",
    help="The key of each new node in KMS, Vault or an HSM, in order.",
)
@click.option("--pki", type=_DIRECTORY, metavar="DIR", help="The CA's folder, if it is not pki in --out.")
@click.option("--passphrase-file", type=_FILE, metavar="FILE", help="The passphrase of the CA's key.")
@click.option(
    "--certificate",
    "certificates",
    multiple=True,
    type=_FILE,
    metavar="FILE",
    help="Your own certificate with its intermediates: one for all hosts, or one for each in their order.",
)
@click.option(
    "--key", "keys", multiple=True, type=_FILE, metavar="FILE", help="The key of each --certificate."
)
@click.option("--ca", type=_FILE, metavar="FILE", help="The CA that clients trust for your own certificates.")
@click.option("--apply", type=_DIRECTORY, metavar="DIR", help="Apply a folder on this node; install.sh does.")
@output_option
def setup(**given: Any) -> None:
    """Write the files of a production node or cluster: on its first day, and for the later jobs.

    Each HOST is the name or address by which clients and other nodes reach one node. The node gets a folder
    with its certificate, its configuration, the systemd unit and install.sh, which you run on that host.
    Without --certificate, a new CA issues the certificates, and its key stays in DIR/pki. The first day also
    stores the administrator's profile. It connects to no node, and replaces no file.

    The later jobs are --add, --replace, --restore, --renew, --rotate-secret, and --backup without HOST. Each
    writes a folder for the nodes that must change, and can be repeated.
    """
    options = Options(**given)
    job = _choose_job(click.get_current_context())
    options.hosts = parse_hosts(options.hosts)
    own = _own_certificates(options)
    backup = _backup(options)
    if options.apply is not None:
        _apply(options.apply, options.output)
    elif job == _FIRST_DAY:
        set_up(options.hosts, options.out, options.name, own, backup, options.output, use=options.use)
    else:
        _run_later_job(options, own, backup)


def _choose_job(context: click.Context) -> str:
    """Raises UsageError for an option that the job would ignore."""
    typed = {
        each.name: "HOST" if isinstance(each, click.Argument) else each.opts[0]
        for each in context.command.params
        if each.name and context.get_parameter_source(each.name) is ParameterSource.COMMANDLINE
    }
    if not context.params["hosts"]:
        typed.pop("hosts", None)
    asked = {*typed, _FIRST_DAY} if "hosts" in typed else set(typed)
    job = next((each for each in _OPTIONS_OF_JOBS if each in asked), None)
    if job is None:
        raise click.UsageError("Missing argument 'HOST...', or a job such as --add or --renew.")
    for name, flag in typed.items():
        if name not in (job, "output", *_OPTIONS_OF_JOBS[job]):
            raise click.UsageError(
                f"{flag} cannot be used {f'with {typed[job]}' if job in typed else 'on the first day'}."
            )
    if "source" in _OPTIONS_OF_JOBS[job] and "source" not in typed:
        raise click.UsageError(f"{typed[job]} needs --from, with a node's /etc/rivven or USER@HOST.")
    return job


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


def _apply(folder: Path, output: str) -> None:
    from rivven_cli.setup.applying import apply_folder  # It loads much of the broker.
    from rivven_cli.setup.service import Service

    if os.geteuid() != 0:
        raise CommandFailed("only root can change the service", "run install.sh with sudo", Exit.DENIED)
    result = apply_folder(folder, Service())
    report_done(output, result, {"result": result})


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
        return restore_node(deployment, Source(str(options.source)), options.keyrings, issuer, backup), None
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
