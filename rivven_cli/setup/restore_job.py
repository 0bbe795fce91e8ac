"""The job --restore: the folder of a lost single node, from a saved copy of its /etc/rivven.

It asks no node, and needs no profile, because that may have been lost with the machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.backup_target import backup_files, backup_settings
from rivven_cli.setup.certificates import Issuer
from rivven_cli.setup.deployment import Deployment
from rivven_cli.setup.inheritance import describe_outside_files
from rivven_cli.setup.job import Backup, Job
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, Outcome
from rivven_cli.setup.node_files import (
    CLUSTER_ID_NAME,
    CONFIG_NAME,
    ETC,
    FURTHER_KEYRINGS,
    KEYRING,
    PROGRESS_NAME,
)
from rivven_cli.setup.source import Source, name_in_etc
from rivven_cli.setup.yaml_edit import edit_yaml
from rivven_cli.tls.key_files import read_file


def restore_node(
    deployment: Deployment, source: Source, keyrings: Sequence[Path], issuer: Issuer, backup: Backup | None
) -> Outcome:
    """`backup` says where the backup is now, if not where the saved files say. Raises CommandFailed."""
    config = source.config
    _check_restorable(source, keyrings, backup)
    _refuse_grown_node(deployment, source)
    recorded = source.content_of(config.node.cluster_id_file)
    files = {name: content for name, content in source.files.items() if name != PROGRESS_NAME}
    record = config.node.cluster_id_file or ETC / CLUSTER_ID_NAME
    settings = {"node.cluster_id_file": str(record)}
    if backup is not None:
        settings |= backup_settings(backup, config.storage.remote, ETC)
        files |= backup_files(backup)
    files[CONFIG_NAME] = edit_yaml(files[CONFIG_NAME], settings)
    pair = None
    if (tls := config.server.tls) is not None and name_in_etc(tls.cert_path) is None and not issuer.has_own:
        warn(f"warning: {tls.cert_path} is not in {ETC}: provide it and its key before install.sh")
    elif (old := _certificate_of(source)) is None or _has_expired(old) or issuer.has_own:
        pair = issuer.issue(0, source.host) if old is None else issuer.renew(0, source.host, old)
    job = Job(
        source.host,
        config.node.id,
        None if recorded is None else recorded.decode(errors="replace").strip(),
        is_new=True,
        backup=backup,
        pair=pair,
        keyrings=[read_file(path) for path in keyrings],
    )
    for line in describe_outside_files(source):
        warn(f"warning: {line}")
    lines = [f"Next, with the backup in place, {INSTALL_LINE}"]
    if keyrings:
        lines.append("The folder holds the keyring, so delete it afterwards, here and on the node.")
    if deployment.has_profile:
        lines.append(f"Then: {deployment.command('doctor')}")
    else:
        lines.append(
            f"There is no profile {deployment.name}: put your copy back, or run `rivven profile create`."
        )
    return Outcome([Folder(config.node.id, job, files)], lines)


def _check_restorable(source: Source, keyrings: Sequence[Path], backup: Backup | None) -> None:
    config = source.config
    if config.cluster is not None:
        hint = "use --replace for one lost node; for a whole cluster, see docs/operate/backup.md"
        raise CommandFailed(f"{source.name} is of a node of a cluster", hint, Exit.REFUSED)
    is_on = config.storage.remote is not None and config.storage.remote.backup
    if not (is_on if backup is None else backup.is_on):
        hint = "if the copy is older than the backup, name the backup with --backup"
        raise CommandFailed(f"the configuration in {source.name} has no backup", hint, Exit.REFUSED)
    if config.storage.encryption.key_source == "file" and not keyrings:
        hint = f"give the saved copies of {KEYRING} and {FURTHER_KEYRINGS} with --saved-keyrings or --keyring"
        raise CommandFailed("nothing opens the backup without the node's keyring", hint, Exit.USAGE)


def _refuse_grown_node(deployment: Deployment, source: Source) -> None:
    """A copy from before the growth names the old folder, which would become a second cluster with its id."""
    hosts = {each.host for each in deployment.servers} if deployment.has_profile else set()
    if source.host in hosts and len(hosts) > 1:
        reason = f"{source.name} is of a single node, but the profile {deployment.name} names several"
        hint = "use --replace for a cluster's node; if the node never grew, give an unused --name"
        raise CommandFailed(reason, hint, Exit.REFUSED)


def _certificate_of(source: Source) -> x509.Certificate | None:
    """Returns None if the copy lacks the certificate or its key."""
    tls = source.config.server.tls
    if tls is None or name_in_etc(tls.cert_path) is None or source.content_of(tls.key_path) is None:
        return None
    try:
        return x509.load_pem_x509_certificate(source.content_of(tls.cert_path) or b"")
    except ValueError:
        return None


def _has_expired(certificate: x509.Certificate) -> bool:
    return certificate.not_valid_after_utc <= datetime.now(UTC)
