"""Works out which settings and files a job changes on one node, from the node's own configuration.

A node that has the job's result already gets the same settings and files again, so a job can be repeated
from any point. Nothing is written here. Every refusal is a CommandFailed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from rivven.config.cluster import ClusterConfig
from rivven.config.models import Config
from rivven.config.secrets import SecretReference
from rivven.peers.secret import Secret, read_secrets
from rivven.tls import pki
from rivven.tls.x509_names import general_name_text
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.backup_target import backup_files, backup_settings, is_same_place
from rivven_cli.setup.certificates import covers_host
from rivven_cli.setup.inheritance import further_certificates
from rivven_cli.setup.job import Backup, Job, Membership, Pair, RotationStep
from rivven_cli.setup.node_files import CLUSTER_ID_NAME, SECRET_NAMES
from rivven_cli.tls.key_files import read_certificate

WRITE_ANEW = "run the job of `rivven setup` again, and install its new folder"


@dataclass
class Change:
    """The files are written before the settings that name them, and `obsolete` ones are deleted last."""

    settings: dict[str, Any] = field(default_factory=dict)
    files: dict[Path, bytes] = field(default_factory=dict)
    obsolete: list[Path] = field(default_factory=list)
    needs_restart: bool = False
    folder_to_import: Path | None = None
    changes_endpoint: bool = False
    """Another endpoint may be a new name of the same server, or another server."""


def plan_change(job: Job, config: Config, etc: Path) -> Change:
    change = Change(needs_restart=job.is_new or job.membership is not None or job.backup is not None)
    if change.needs_restart:  # A running broker would report the new key as awaiting a restart.
        _plan_cluster_id(change, job, config, etc)
    if job.backup is not None:
        _plan_backup(change, job.backup, config, etc, is_new=job.is_new)
    if job.membership is not None:
        _plan_membership(change, job.membership, config.cluster, etc, is_new=job.is_new)
    if job.pair is not None:
        _plan_pair(change, job, job.pair, config)
    if job.rotation is not None:
        _plan_rotation(change, job.rotation, config.cluster, etc)
    return change


def _plan_cluster_id(change: Change, job: Job, config: Config, etc: Path) -> None:
    path = config.node.cluster_id_file or etc / CLUSTER_ID_NAME
    change.settings["node.cluster_id_file"] = str(path)
    if job.membership is not None:  # With it, the node joins only this cluster, and founds none.
        change.files[path] = f"{job.cluster_id}\n".encode()


def _plan_backup(change: Change, backup: Backup, config: Config, etc: Path, *, is_new: bool) -> None:
    remote = config.storage.remote
    if remote is not None and backup.is_on and not is_same_place(backup, remote) and not is_new:
        if remote.folder is None or backup.bucket is None:
            raise CommandFailed(
                f"this node uses {remote.location}, which may have the only copy of old records",
                "name that place with --backup; only a folder can be moved, and only to a bucket",
                Exit.REFUSED,
            )
        change.folder_to_import = remote.folder
    elif remote is not None and not is_new:
        change.changes_endpoint = backup.endpoint not in (None, remote.endpoint_url)
    change.settings |= backup_settings(backup, remote, etc)
    change.files |= {etc / name: content for name, content in backup_files(backup).items()}


def membership_settings(membership: Membership, etc: Path) -> dict[str, Any]:
    """Returns the whole section `cluster`, which names the files of `membership_files`."""
    references = [f"file:{etc / name}" for name in membership_files(membership)]
    return {
        "cluster.listener.bind": membership.bind,
        "cluster.listener.advertised": membership.advertised,
        "cluster.secret": references[0],
        "cluster.accepted_secret": references[1] if references[1:] else None,
        "cluster.join": membership.join,
        "cluster.found": None,
    }


def membership_files(membership: Membership) -> dict[str, bytes]:
    return {name: f"{text}\n".encode() for name, text in zip(SECRET_NAMES, membership.secrets, strict=False)}


def _plan_membership(
    change: Change, membership: Membership, cluster: ClusterConfig | None, etc: Path, *, is_new: bool
) -> None:
    settings = membership_settings(membership, etc)
    files = {etc / name: content for name, content in membership_files(membership).items()}
    if cluster is not None:
        del settings["cluster.listener.bind"], settings["cluster.listener.advertised"]
        if _secret_ids(cluster) == [Secret(text).id for text in membership.secrets]:
            del settings["cluster.secret"], settings["cluster.accepted_secret"]
            files = {}
        elif not is_new:
            raise _stale("this node is in a cluster already, with another secret")
    for path in files:
        _refuse_to_overwrite(path)
    change.settings |= settings
    change.files |= files


def _plan_pair(change: Change, job: Job, pair: Pair, config: Config) -> None:
    tls = config.server.tls
    if tls is None:
        raise CommandFailed("this node has no server.tls", "renew with `rivven tls renew`", Exit.REFUSED)
    new = x509.load_pem_x509_certificate(pair.certificate.encode())
    if (old := _present_certificate(tls.cert_path)) is not None:
        _compare_certificates(job, pair, old, new)
    for key in further_certificates(config):
        warn(f"{key} is not renewed: use `rivven tls renew`")
    key_pem = pair.key.encode()
    if tls.key_password is not None:
        protection = BestAvailableEncryption(_reveal(tls.key_password).encode())
        key_pem = load_pem_private_key(key_pem, None).private_bytes(
            Encoding.PEM, PrivateFormat.PKCS8, protection
        )
    if tls.key_path == tls.cert_path:
        change.files[tls.key_path] = pair.certificate.encode() + key_pem
    else:
        change.files |= {tls.key_path: key_pem, tls.cert_path: pair.certificate.encode()}


def _present_certificate(path: Path) -> x509.Certificate | None:
    """Returns None for one that is lost or damaged, which a renewal mends."""
    try:
        return read_certificate(path)
    except CommandFailed:
        return None


def _compare_certificates(job: Job, pair: Pair, old: x509.Certificate, new: x509.Certificate) -> None:
    if job.cluster_id is None and not pair.is_own and old.issuer != new.issuer:
        reason = f"this node's certificate is from {old.issuer.rfc4514_string()}, and the folder's is not"
        raise CommandFailed(reason, "check --name and --pki of `rivven setup`", Exit.REFUSED)
    if not covers_host(old, job.host):  # It is another node's, so its names do not matter.
        return
    kept = pki.alternative_names(new)
    lost = ", ".join(general_name_text(name) for name in pki.alternative_names(old) if name not in kept)
    if lost and pair.is_own:
        warn(f"the new certificate does not have {lost}")
    elif lost:
        hint = "renew again while this node runs, or use `rivven tls renew`"
        raise CommandFailed(f"the folder's certificate lacks this node's {lost}", hint, Exit.REFUSED)


def _plan_rotation(change: Change, step: RotationStep, cluster: ClusterConfig | None, etc: Path) -> None:
    if cluster is None:
        raise _stale("this node is in no cluster")
    ids = _secret_ids(cluster)
    if ids not in (step.before, step.after):
        raise _stale(f"it is for the secrets {', '.join(step.before)}, and this node has {', '.join(ids)}")
    references = dict(zip(ids, (cluster.secret, cluster.accepted_secret), strict=False))
    if any(each is not None and each.path is None for each in references.values()):
        hint = "keep the cluster's secret in a file, because a running node cannot reload a variable"
        raise CommandFailed("the cluster's secret is in a variable", hint, Exit.REFUSED)
    if step.new_secret is not None and step.after[1] not in references:
        in_use = cluster.secret.path
        assert in_use is not None
        free = next(etc / name for name in SECRET_NAMES if (etc / name).resolve() != in_use.resolve())
        _refuse_to_overwrite(free)
        change.files[free] = f"{step.new_secret}\n".encode()
        references[step.after[1]] = SecretReference(f"file:{free}")
    change.settings["cluster.secret"] = str(references[step.after[0]])
    change.settings["cluster.accepted_secret"] = str(references[step.after[1]]) if step.after[1:] else None
    dropped = [each for each in step.before if each not in step.after]
    named = [each.path for each in references.values() if each is not None and each.path is not None]
    change.obsolete = [path for path in _files_with(dropped, etc, named) if path not in change.files]


def _files_with(secret_ids: Sequence[str], etc: Path, named: Sequence[Path]) -> Iterator[Path]:
    """Finds the files by their content, because an interrupted run may have removed their setting."""
    for path in sorted({*etc.rglob("*"), *named}):
        if path.is_file() and _secret_id_in(path) in secret_ids:
            yield path


def _secret_id_in(path: Path) -> str | None:
    try:
        return Secret(path.read_text(encoding="utf-8-sig")).id
    except ValueError:
        return None


def _refuse_to_overwrite(path: Path) -> None:
    if path.exists() and _secret_id_in(path) is None:
        raise CommandFailed(f"{path} exists, and holds no cluster secret", "move it away", Exit.EXISTS)


def _secret_ids(cluster: ClusterConfig) -> list[str]:
    try:
        return list(read_secrets(cluster))
    except ValueError as error:
        raise CommandFailed(str(error), "keep the cluster's secret in a file", Exit.CONFIG) from None


def _reveal(reference: SecretReference) -> str:
    try:
        return reference.reveal()
    except ValueError as error:
        raise CommandFailed(f"server.tls.key_password: {error}", "", Exit.CONFIG) from None


def _stale(why: str) -> CommandFailed:
    return CommandFailed(f"the folder is outdated: {why}", WRITE_ANEW, Exit.REFUSED)
