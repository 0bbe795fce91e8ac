"""`rivven setup`: from the host names to a folder for each node, and the administrator's profile.

All files are written into a hidden folder, which gets its name when they are complete. The profile is stored
last. A failure removes what was written.
"""

from __future__ import annotations

import os
import shlex
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import click
from cryptography import x509

from rivven.tls import pki
from rivven_cli.commands.profile import DEFAULT_MECHANISM
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, report_done, warn
from rivven_cli.setup.certificates import OwnCertificates, copy_certificates, issue_certificates
from rivven_cli.setup.host_names import find_unresolved
from rivven_cli.setup.node_files import (
    ADMIN,
    ADMIN_PORT,
    CLIENT_PORT,
    INSTALL_SCRIPT,
    format_address,
    write_node_files,
)
from rivven_cli.tls.key_files import read_file
from rivven_client.profile import ProfileError, profiles_path
from rivven_client.stored_profiles import (
    require_name,
    secret_path,
    store_profile,
    store_secret,
    stored_profiles,
)
from rivven_shared.file_owners import why_failed
from rivven_shared.gitignore import make_ignored_directory

_FILE = click.Path(path_type=Path, exists=True, dir_okay=False)
_CA_FOLDER = "pki"
_PASSWORD_SETTING, _CA_SETTING = "sasl.password", "ssl.ca.pem"


@click.command()
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="rivven-setup",
    show_default=True,
    metavar="DIR",
    help="The folder to create.",
)
@click.option("--name", default="production", show_default=True, metavar="NAME", help="The profile's name.")
@click.option("--use", is_flag=True, help="Make the profile the default one.")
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
@output_option
def setup(
    hosts: tuple[str, ...],
    out: Path,
    name: str,
    use: bool,
    certificates: tuple[Path, ...],
    keys: tuple[Path, ...],
    ca: Path | None,
    output: str,
) -> None:
    """Write the files of a new production node or cluster, and the administrator's profile.

    Each HOST is the name or address by which clients and other nodes reach one node. The node gets a folder
    with its certificate, its configuration, the systemd unit and install.sh, which you run on that host.
    Without --certificate, a new CA issues the certificates, and its key stays in DIR/pki.

    The command connects to no node, and replaces no file. It warns if a name does not resolve.
    """
    hosts = _parse_hosts(hosts)
    own = _own_certificates(certificates, keys, ca, len(hosts))
    profiles = profiles_path(os.environ)
    _refuse_existing(out, profiles, name)
    try:
        with ExitStack() as undo:
            password, ca_pem = _write_folder(out, hosts, own, undo)
            _store_admin_profile(profiles, name, hosts, password, ca_pem, use, undo)
            undo.pop_all()
    except OSError as error:
        raise CommandFailed(f"{out} cannot be written: {why_failed(error)}") from None
    for host in find_unresolved(hosts):
        warn(
            f"warning: {host} does not resolve on this machine. If it is mistyped, remove {out},"
            f" run `rivven profile delete {name}`, and run this command again."
        )
    if len(hosts) == 2:
        warn("warning: two nodes tolerate no failure; three tolerate one")
    _report_setup(
        output, out, hosts, name, secret_path(profiles, name, _PASSWORD_SETTING), new_ca=own is None
    )


def _parse_hosts(texts: Sequence[str]) -> tuple[str, ...]:
    """Returns the hosts as certificates spell them. Raises UsageError."""
    from rivven.config.cluster import JOIN_ADDRESSES_MAX

    if len(texts) > JOIN_ADDRESSES_MAX:
        raise click.UsageError(f"A cluster has at most {JOIN_ADDRESSES_MAX} nodes.")
    hosts = tuple(map(_parse_host, texts))
    for host in hosts:
        if hosts.count(host) > 1:
            raise click.UsageError(f"{host} is given twice; each node needs a host of its own.")
    return hosts


def _parse_host(text: str) -> str:
    refusal = click.UsageError(f"{text!r} is not one host's name or IP address; give it without a port.")
    try:
        name = pki.alternative_name(text)
    except pki.PkiError:
        raise refusal from None
    host = str(name.value)
    if not isinstance(name, x509.DNSName | x509.IPAddress) or "*" in host or "%" in host:
        raise refusal
    if host in ("0.0.0.0", "::"):  # noqa: S104 - they are refused
        raise refusal
    if isinstance(name, x509.DNSName) and host.rstrip(".").rpartition(".")[2].isdigit():
        raise click.UsageError(
            f"{text!r} is not an IP address, and a host name's last label cannot be a number."
        )
    return host


def _own_certificates(
    certificates: Sequence[Path], keys: Sequence[Path], ca: Path | None, nodes: int
) -> OwnCertificates | None:
    if not certificates and not keys and ca is None:
        return None
    if not certificates or ca is None or len(keys) != len(certificates):
        raise click.UsageError("Your own certificates need --ca, --certificate, and a --key for each.")
    if len(certificates) not in (1, nodes):
        raise click.UsageError("Give --certificate once for all hosts, or once for each host.")
    pairs = list(zip(certificates, keys, strict=True))
    return OwnCertificates(ca, pairs if len(pairs) == nodes else pairs * nodes)


def _refuse_existing(out: Path, profiles: Path, name: str) -> None:
    try:
        require_name(name)
    except ProfileError as error:
        raise click.UsageError(f"{error}.") from None
    if os.path.lexists(out):
        raise CommandFailed(f"{out} already exists", "name a new folder with --out", Exit.EXISTS)
    hint = "name a new profile with --name"
    if name in {profile.name for profile in stored_profiles(profiles)}:
        deletion = f"or delete this one with its stored password: rivven profile delete {name}"
        raise CommandFailed(f"the profile {name} already exists", f"{hint}, {deletion}", Exit.EXISTS)
    for setting in (_PASSWORD_SETTING, _CA_SETTING):
        if os.path.lexists(file := secret_path(profiles, name, setting)):
            raise CommandFailed(f"{file} already exists", hint, Exit.EXISTS)


def _node_folders(out: Path, hosts: Sequence[str]) -> list[Path]:
    return [out / f"node-{node}" for node in range(1, len(hosts) + 1)]


def _write_folder(
    out: Path, hosts: Sequence[str], own: OwnCertificates | None, undo: ExitStack
) -> tuple[str, str]:
    """Creates `out`. Returns the administrator's password, and the CA's certificate in PEM."""
    from rivven.identity.first_admin import make_first_admin
    from rivven.peers.secret import new_secret

    admin = make_first_admin(ADMIN, os.urandom)
    cluster_secret = new_secret() if len(hosts) > 1 else None
    with tempfile.TemporaryDirectory(prefix=".rivven-setup-", dir=out.absolute().parent) as hidden:
        draft = Path(hidden, "draft")
        make_ignored_directory(draft)
        folders = _node_folders(draft, hosts)
        for node, folder in enumerate(folders, start=1):
            write_node_files(folder, node, hosts, admin, cluster_secret)
        if own is None:
            ca = issue_certificates(draft / _CA_FOLDER, folders, hosts)
        else:
            ca = copy_certificates(own, folders, hosts)
        ca_pem = read_file(ca).decode(errors="replace")
        draft.rename(out)
        undo.callback(shutil.rmtree, out)
    return admin.password, ca_pem


def _store_admin_profile(
    profiles: Path, name: str, hosts: Sequence[str], password: str, ca_pem: str, use: bool, undo: ExitStack
) -> None:
    """The profile gets its own copy of the CA's certificate, so that the folder can be moved away."""
    for setting in (_PASSWORD_SETTING, _CA_SETTING):
        undo.callback(_remove_file, secret_path(profiles, name, setting))
    settings = {
        "bootstrap.servers": ",".join(format_address(host, CLIENT_PORT) for host in hosts),
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": DEFAULT_MECHANISM,
        "sasl.username": ADMIN,
        "sasl.password": store_secret(profiles, name, _PASSWORD_SETTING, password),
        "ssl.ca.location": store_secret(profiles, name, _CA_SETTING, ca_pem.rstrip()).removeprefix("file:"),
        "admin.url": ",".join(f"https://{format_address(host, ADMIN_PORT)}" for host in hosts),
    }
    store_profile(profiles, name, settings, default=use)


def _remove_file(path: Path) -> None:
    if os.path.lexists(path):
        path.unlink()


def _report_setup(
    output: str, out: Path, hosts: Sequence[str], profile: str, password_file: Path, *, new_ca: bool
) -> None:
    nodes = [
        {"id": node, "host": host, "folder": str(folder)}
        for node, (host, folder) in enumerate(zip(hosts, _node_folders(out, hosts), strict=True), start=1)
    ]
    ca_folder = str(out / _CA_FOLDER) if new_ca else None
    lines = [f"Wrote {node['folder']} for {node['host']}." for node in nodes]
    if new_ca:
        lines.append(f"Wrote the CA to {ca_folder}. No node needs its key: keep it on another machine.")
    lines.append(f"Stored the profile {profile}. The password of {ADMIN} is in {password_file}")
    if len(hosts) == 1:
        script = shlex.quote(f"{nodes[0]['folder']}/{INSTALL_SCRIPT}")
        lines.append(f"Next, as root on {hosts[0]}: sh {script}")
        lines.append(f"Then: rivven --profile {profile} doctor")
    else:
        lines.append(f"Next, copy each folder to its host, and run there as root: sh node-N/{INSTALL_SCRIPT}")
        lines.append(f"Then: rivven --profile {profile} cluster status --wait --nodes {len(hosts)}")
    facts = {"nodes": nodes, "ca_folder": ca_folder, "profile": profile, "password_file": str(password_file)}
    report_done(output, lines, facts)
