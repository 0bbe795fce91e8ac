"""`rivven setup`: its options, and which job they ask for."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from rivven_cli.keys.saved_keyrings import saved_keyrings_option
from rivven_cli.output import output_option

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
    "restore": ("out", "name", "source", "keyrings", "saved_keyrings", *_ISSUING, *_BACKUP),
    "renew": ("out", "name", *_ISSUING),
    "rotate_secret": ("out", "name"),
    "apply": (),
    "update_unit": (),
    _FIRST_DAY: ("out", "name", "hosts", "use", *_OWN_CERTIFICATES, *_BACKUP),
    "backup": ("out", "name", *_BACKUP),
}
"""Each job with the other options that it takes. The first one that is asked for counts."""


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
@saved_keyrings_option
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
@click.option("--update-unit", is_flag=True, help="Install this version's systemd unit on this node.")
@output_option
def setup(**given: Any) -> None:
    """Generate or update the configuration, certificates and secrets of a production node or cluster.

    Each HOST is the name or address by which clients and other nodes reach one node. The node gets a folder
    with its certificate, its configuration, the systemd unit and install.sh, which you run on that host.
    Without --certificate, a new CA issues the certificates, and its key stays in DIR/pki. The first day also
    stores the administrator's profile. It connects to no node, and replaces no file.

    The later jobs are --add, --replace, --restore, --renew, --rotate-secret, and --backup without HOST. Each
    writes a folder for the nodes that must change, and can be repeated.
    """
    from rivven_cli.setup.dispatch import Options, run_job  # It loads much of the broker.

    job = _choose_job(click.get_current_context())
    run_job(Options(**given), is_first_day=job == _FIRST_DAY)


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
