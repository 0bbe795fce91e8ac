"""`rivven setup HOST...`: from the host names to a folder for each node, and the administrator's profile.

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

from rivven_cli.commands.profile import DEFAULT_MECHANISM
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done, warn
from rivven_cli.setup.backup_target import (
    backup_files,
    backup_settings,
    describe_what_to_keep,
    refuse_folder_for_several,
)
from rivven_cli.setup.certificates import CA_FOLDER, Issuer, OwnCertificates, create_ca
from rivven_cli.setup.host_names import find_unresolved
from rivven_cli.setup.job import Backup, Job
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, files_of
from rivven_cli.setup.node_files import (
    ADMIN,
    ADMIN_PORT,
    CERTIFICATE_NAME,
    CLIENT_PORT,
    CONFIG_NAME,
    ETC,
    INSTALL_SCRIPT,
    KEY_NAME,
    first_files,
    format_address,
    write_files,
)
from rivven_cli.setup.yaml_edit import edit_yaml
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

_PASSWORD_SETTING, _CA_SETTING = "sasl.password", "ssl.ca.pem"


def set_up(
    hosts: Sequence[str],
    out: Path,
    name: str,
    own: OwnCertificates | None,
    backup: Backup | None,
    output: str,
    *,
    use: bool,
) -> None:
    refuse_folder_for_several(backup, len(hosts))
    backup = backup if backup is not None and backup.is_on else None
    profiles = profiles_path(os.environ)
    _refuse_existing(out, profiles, name)
    try:
        with ExitStack() as undo:
            password, ca_pem = _write_folder(out, hosts, own, backup, undo)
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
    password_file = secret_path(profiles, name, _PASSWORD_SETTING)
    _report_setup(output, out, hosts, name, password_file, new_ca=own is None, backs_up=backup is not None)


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
    out: Path, hosts: Sequence[str], own: OwnCertificates | None, backup: Backup | None, undo: ExitStack
) -> tuple[str, str]:
    """Creates `out`. Returns the administrator's password, and the CA's certificate in PEM."""
    from rivven.identity.first_admin import make_first_admin
    from rivven.peers.secret import new_secret

    admin = make_first_admin(ADMIN, os.urandom)
    cluster_secret = new_secret() if len(hosts) > 1 else None
    with tempfile.TemporaryDirectory(prefix=".rivven-setup-", dir=out.absolute().parent) as hidden:
        draft = Path(hidden, "draft")
        make_ignored_directory(draft)
        ca = create_ca(draft / CA_FOLDER) if own is None else own.ca
        issuer = Issuer(draft / CA_FOLDER, own, trusted=ca)
        issuer.require_pairs_for(len(hosts))
        for node, (host, folder) in enumerate(zip(hosts, _node_folders(draft, hosts), strict=True), start=1):
            pair = issuer.issue(node - 1, host)
            etc = first_files(node, hosts, admin, cluster_secret)
            etc |= {CERTIFICATE_NAME: pair.certificate.encode(), KEY_NAME: pair.key.encode()}
            job = None
            if backup is not None:
                etc |= backup_files(backup)
                etc[CONFIG_NAME] = edit_yaml(etc[CONFIG_NAME], backup_settings(backup, None, ETC))
                job = Job(host, node, None, is_new=True, backup=backup)
            write_files(folder, files_of(Folder(node, job, etc)))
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
    output: str,
    out: Path,
    hosts: Sequence[str],
    profile: str,
    password_file: Path,
    *,
    new_ca: bool,
    backs_up: bool,
) -> None:
    nodes = [
        {"id": node, "host": host, "folder": str(folder)}
        for node, (host, folder) in enumerate(zip(hosts, _node_folders(out, hosts), strict=True), start=1)
    ]
    ca_folder = str(out / CA_FOLDER) if new_ca else None
    lines = [f"Wrote {node['folder']} for {node['host']}." for node in nodes]
    if new_ca:
        lines.append(f"Wrote the CA to {ca_folder}. No node needs its key: keep it on another machine.")
    lines.append(f"Stored the profile {profile}. The password of {ADMIN} is in {password_file}")
    if backs_up:
        lines.append(describe_what_to_keep(password_file))
    if len(hosts) == 1:
        script = shlex.quote(f"{nodes[0]['folder']}/{INSTALL_SCRIPT}")
        lines.append(f"Next, as root on {hosts[0]}: sh {script}")
        lines.append(f"Then: rivven --profile {profile} doctor")
    else:
        lines.append(f"Next, {INSTALL_LINE}")
        lines.append(f"Then: rivven --profile {profile} cluster status --wait --nodes {len(hosts)}")
    facts = {"nodes": nodes, "ca_folder": ca_folder, "profile": profile, "password_file": str(password_file)}
    report_done(output, lines, facts)
