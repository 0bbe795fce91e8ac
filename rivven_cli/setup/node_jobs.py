"""The jobs that create a node: --add, --replace and --restore."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from rivven.config.cluster import JOIN_ADDRESSES_MAX
from rivven.config.load import parse_yaml, validate
from rivven.config.value_types import Address, parse_address, parse_bind
from rivven.peers.secret import Secret, new_secret
from rivven_cli.data_directory import translating_config_errors
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.backup_target import (
    backup_files,
    backup_settings,
    is_same_place,
    refuse_folder_for_several,
)
from rivven_cli.setup.certificate_names import InheritedNames
from rivven_cli.setup.certificates import Issuer
from rivven_cli.setup.deployment import Deployment, Member
from rivven_cli.setup.inheritance import NewNode, bind_for, describe_omissions, inherit_files
from rivven_cli.setup.job import Backup, Job, Membership
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, Outcome, earlier_jobs
from rivven_cli.setup.node_changes import membership_files, membership_settings
from rivven_cli.setup.node_files import (
    CERTIFICATE_NAME,
    CLUSTER_ID_NAME,
    CLUSTER_PORT,
    CONFIG_NAME,
    ETC,
    KEY_NAME,
)
from rivven_cli.setup.source import Source
from rivven_cli.setup.yaml_edit import edit_yaml

_DROP_INS = "A new node does not inherit the unit's drop-ins and variables."


class NodeOptions(NamedTuple):
    """What the operator says about the new nodes. The lists are empty, or have an entry for each host."""

    source: str
    hosts: Sequence[str]
    racks: Sequence[str]
    provider_keys: Sequence[str]
    issuer: Issuer
    backup: Backup | None

    def node(self, node_id: int, host: str, former_rack: str | None = None) -> NewNode:
        position = self.position(host)
        rack = self.racks[position] if self.racks else former_rack
        return NewNode(node_id, host, rack, self.provider_keys[position] if self.provider_keys else None)

    def position(self, host: str) -> int:
        return self.hosts.index(host) if self.hosts else 0


def add_nodes(deployment: Deployment, options: NodeOptions, out: Path) -> tuple[Outcome, list[Member]]:
    """Returns the folders, and all nodes that there will be. Raises CommandFailed."""
    members, backup = deployment.members, options.backup
    by_host = {member.host: member for member in members}
    lines = [f"{host} is node {by_host[host].id} already." for host in options.hosts if host in by_host]
    hosts = [host for host in options.hosts if host not in by_host]
    if not hosts:
        return Outcome([], lines), members
    count = len(members) + len(hosts)
    if count > JOIN_ADDRESSES_MAX:
        raise CommandFailed(f"a cluster has at most {JOIN_ADDRESSES_MAX} nodes", "", Exit.REFUSED)
    source, earlier = Source(options.source), earlier_jobs(out, deployment.cluster_id)
    secrets = _cluster_secrets(deployment, source, earlier)
    _check_backup(source, backup, count)
    grows = not deployment.status["clustered"]
    if grows:
        members = [members[0]._replace(peer_address=str(Address(members[0].host, CLUSTER_PORT)))]
    ids = _choose_ids(hosts, deployment, earlier)
    added = [_new_member(deployment, source, ids[host], host) for host in hosts]
    everybody = sorted([*members, *added])
    folders = []
    for member in members if grows or backup is not None else ():
        membership = _membership(source, member, [member, *added], secrets) if grows else None
        job = Job(member.host, member.id, deployment.cluster_id, membership=membership, backup=backup)
        folders.append(Folder(member.id, job))
    for member in added:
        membership = _membership(source, member, everybody, secrets)
        folders.append(
            _new_folder(deployment, source, options, options.node(member.id, member.host), membership)
        )
    _warn_of_omissions(source)
    if count == 2:
        warn("warning: two nodes tolerate no failure; three tolerate one")
    lines += [_DROP_INS, f"Next, in this order, {INSTALL_LINE}"]
    if backup is not None and not grows:
        lines.append(f"Each present node restarts. After each: {deployment.command('cluster status --wait')}")
    lines += _admissions(deployment, source, added)
    replicas = f" --min-replicas {min(count, 3)}" if len(members) < 3 else ""
    lines.append(f"Then: {deployment.command(f'cluster status --wait --nodes {count}')}")
    lines.append(f"Then: {deployment.command(f'cluster rebalance{replicas} --yes')}")
    return Outcome(folders, lines), everybody


def replace_node(deployment: Deployment, node_id: int, options: NodeOptions) -> tuple[Outcome, list[Member]]:
    """Returns the folder, and all nodes that there will be. Raises CommandFailed."""
    others = [member for member in deployment.members if member.id != node_id]
    lost = next((member for member in deployment.members if member.id == node_id), None)
    if lost is None:
        raise CommandFailed(f"there is no node {node_id}", "see `rivven cluster status`", Exit.NOT_FOUND)
    if not others:
        hint = "a single node comes back from its backup, with --restore"
        raise CommandFailed(f"no other node has the data of node {node_id}", hint, Exit.REFUSED)
    host = options.hosts[0] if options.hosts else lost.host
    for other in (each for each in others if each.host == host and host != lost.host):
        raise CommandFailed(f"{host} is node {other.id}", "name a host without a node", Exit.REFUSED)
    source = Source(options.source)
    if source.config.cluster is None:
        raise _foreign_source(source, "it has no section cluster")
    secrets = _cluster_secrets(deployment, source, [])
    member = lost if host == lost.host else _new_member(deployment, source, node_id, host)
    everybody = sorted([*others, member])
    node = options.node(node_id, host, lost.rack)
    folder = _new_folder(deployment, source, options, node, _membership(source, member, everybody, secrets))
    _warn_of_omissions(source)
    if lost.is_up:
        warn(f"warning: node {node_id} is up, and only a stopped node can be replaced")
    lines = [
        _DROP_INS,
        f"Next: {deployment.command(f'cluster replace {node_id} --yes')}",
        f"Then {INSTALL_LINE}",
        *_admissions(deployment, source, [member]),
        f"Then: {deployment.command('cluster status --wait')}",
    ]
    return Outcome([folder], lines), everybody


def _cluster_secrets(deployment: Deployment, source: Source, earlier: Sequence[Job]) -> list[str]:
    """Returns the secrets for new nodes. Raises CommandFailed unless the source is this cluster's, as it is
    today.
    """
    recorded = source.content_of(source.config.node.cluster_id_file)
    if recorded is not None and recorded.strip() != deployment.cluster_id.encode():
        raise _foreign_source(source, "it names another cluster")
    if source.config.cluster is not None:
        secrets = source.cluster_secrets()
    elif (source.config.processes.count or 1) > 1:
        hint = "follow docs/operate/processes.md"
        raise CommandFailed("a node with several processes is grown by hand", hint, Exit.REFUSED)
    else:
        # The folders of an earlier run may be installed on some nodes already.
        secrets = next((job.membership.secrets for job in earlier if job.membership), [new_secret()])
    if deployment.status["clustered"]:
        if _ids_of(secrets, source) not in [node["secret_ids"] for node in deployment.status["nodes"]]:
            raise _foreign_source(source, "no running node has its cluster secret")
    elif not _is_first_node(deployment, source):  # After an interruption, it may have its section cluster.
        raise _foreign_source(source, f"it is node {source.config.node.id} on {source.host}")
    return secrets


def _is_first_node(deployment: Deployment, source: Source) -> bool:
    first, hosts = deployment.members[0], [each.advertised_address.host for each in source.config.listeners]
    return first.id == source.config.node.id and first.host in hosts


def _ids_of(secrets: Sequence[str], source: Source) -> list[str]:
    try:
        return list(dict.fromkeys(Secret(text).id for text in secrets))
    except ValueError as error:
        raise CommandFailed(f"{source.name}: {error}", "", Exit.CONFIG) from None


def _foreign_source(source: Source, why: str) -> CommandFailed:
    reason = f"{source.name} is outdated, or not of the profile's cluster: {why}"
    return CommandFailed(reason, f"give the {ETC} of a running node with --from", Exit.REFUSED)


def _check_backup(source: Source, backup: Backup | None, machines: int) -> None:
    refuse_folder_for_several(backup, machines)
    remote = source.config.storage.remote
    if remote is None:
        return
    if (
        remote.bucket is not None
        and backup is not None
        and backup.is_on
        and not is_same_place(backup, remote)
    ):
        hint = "leave out --backup, because new nodes inherit the bucket"
        raise CommandFailed(
            f"the cluster uses {remote.location}, which cannot be changed", hint, Exit.REFUSED
        )
    if remote.folder is not None and (backup is None or backup.bucket is None):
        reason = f"the node backs up to the folder {remote.folder}, which serves only one machine"
        raise CommandFailed(
            reason, "add --backup s3://BUCKET/PREFIX, which takes over its content", Exit.REFUSED
        )


def _choose_ids(hosts: Sequence[str], deployment: Deployment, earlier: Sequence[Job]) -> dict[str, int]:
    """A host keeps the id of its earlier folder, which may be installed already."""
    taken = {node["id"] for node in deployment.status["nodes"]}
    pending = {job.host: job.node_id for job in earlier if job.node_id and job.node_id not in taken}
    kept = {host: pending[host] for host in hosts if host in pending}
    # The lowest ids, so that a corrected host's folder replaces that of the mistyped one.
    first = max(member.id for member in deployment.members) + 1
    free = (each for each in itertools.count(first) if each not in kept.values())
    return {host: kept.get(host) or next(free) for host in hosts}


def _new_member(deployment: Deployment, source: Source, node_id: int, host: str) -> Member:
    """A new node has the ports of the source."""
    model = next((each for each in deployment.members if each.id == source.config.node.id), None)
    model = model or deployment.members[0]
    cluster, admin = source.config.cluster, source.config.admin
    peer_port = parse_address(cluster.listener.advertised or cluster.listener.bind).port if cluster else 0
    admin_url = deployment.admin_url_of(host)
    if admin is not None and admin.url_of_node(node_id) != admin.advertised_url:
        admin_url = str(admin.url_of_node(node_id)).removesuffix("/")
    peer_address = str(Address(host, peer_port or CLUSTER_PORT))
    return Member(node_id, Address(host, model.client.port), admin_url, peer_address)


def _membership(
    source: Source, member: Member, everybody: Sequence[Member], secrets: list[str]
) -> Membership:
    """The node listens for others on all addresses, or on loopback if the source does."""
    cluster = source.config.cluster
    model = parse_bind(source.config.listeners[0].bind if cluster is None else cluster.listener.bind)
    port = parse_address(member.peer_address).port if cluster is None else model.port
    bind = Address(model.host if model.loopback or not model.host else "0.0.0.0", port)  # noqa: S104
    join = [each.peer_address for each in everybody]
    return Membership(bind_for(member.host, bind), member.peer_address, join, secrets)


def _new_folder(
    deployment: Deployment, source: Source, options: NodeOptions, node: NewNode, membership: Membership
) -> Folder:
    files = inherit_files(source, node) | membership_files(membership)
    settings = membership_settings(membership, ETC) | {"node.cluster_id_file": str(ETC / CLUSTER_ID_NAME)}
    if options.backup is not None:
        settings |= backup_settings(options.backup, source.config.storage.remote, ETC)
        files |= backup_files(options.backup)
    files[CONFIG_NAME] = edit_yaml(files[CONFIG_NAME], settings)
    with translating_config_errors():
        where = f"the configuration of node {node.id}"
        validate(parse_yaml(files[CONFIG_NAME], where), where)
    names = InheritedNames(source, node.host, [member.host for member in deployment.members])
    pair = options.issuer.issue(options.position(node.host), node.host, names.kept())
    names.warn_of_missing(pair.certificate)
    files[CERTIFICATE_NAME], files[KEY_NAME] = pair.certificate.encode(), pair.key.encode()
    files[CLUSTER_ID_NAME] = f"{deployment.cluster_id}\n".encode()
    job = Job(
        node.host, node.id, deployment.cluster_id, is_new=True, membership=membership, backup=options.backup
    )
    return Folder(node.id, job, files)


def _warn_of_omissions(source: Source) -> None:
    for line in describe_omissions(source):
        warn(f"warning: {line}")


def _admissions(deployment: Deployment, source: Source, members: Sequence[Member]) -> list[str]:
    if source.config.cluster is None or source.config.cluster.enrolment != "approve":
        return []
    return [f"Then: {deployment.command(f'cluster admit {member.id}')}" for member in members]
