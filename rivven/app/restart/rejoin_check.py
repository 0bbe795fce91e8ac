"""Checks beside a running node that its cluster would take it back after a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import structs

from rivven.app.cluster import bucket_location, registered_defaults
from rivven.app.services import Services
from rivven.cluster.membership.handshake import raise_if_final
from rivven.cluster.metadata.placement import check_settings
from rivven.config.cluster import ClusterConfig
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartCheck, StartFailed, failures_of
from rivven.errors import RivvenError
from rivven.peers.certificates import KEY_FILE, node_key
from rivven.peers.login import fingerprint_of
from rivven.peers.network import PeerNetwork
from rivven.peers.secret import read_secrets


async def rejoin_failures(s: Services, config: Config) -> list[StartFailed]:
    """Returns why the other nodes would refuse this one with the configuration of its next start."""
    assert s.cluster is not None
    assert s.membership is not None
    assert config.cluster is not None
    nodes = s.metadata.image.nodes.by_id
    if (own := nodes.get(s.config.node.id)) is None:
        return []  # A node that was removed stops by itself.
    # A node that is down refuses nobody, and the controller remembers its secrets from before a rotation.
    others = {key for key, node in nodes.items() if node.alive and node.machine != own.machine}
    blocking: list[StartCheck] = [partial(_check_node_key, s.config, own.fingerprint)]
    checks: list[StartCheck] = [partial(_check_settings, s, config)]
    if others:
        # Without a quorum, the best guess is that the others have the same secrets as this node.
        secret_ids = dict.fromkeys(others, s.cluster.links.secret_ids)
        with suppress(RivvenError):
            members = (await s.membership.quorum()).members
            secret_ids = {each.node_id: each.secret_ids for each in members if each.node_id in others}
        blocking.append(partial(_check_secrets, config.cluster, secret_ids))
        checks.append(partial(_check_peer_tls, s.config, config.cluster))
    return await asyncio.to_thread(failures_of, blocking) + failures_of(checks)


def credential_checks(s: Services) -> list[StartCheck]:
    """Returns the checks of the key, secrets and certificates that this node uses now. They block."""
    assert s.cluster is not None
    checks: list[StartCheck] = [partial(PeerNetwork, s.cluster.links.config_in_force(), None, s.clock)]
    if (own := s.metadata.image.nodes.by_id.get(s.config.node.id)) is not None:
        checks.append(partial(_check_node_key, s.config, own.fingerprint))
    return checks


def _check_node_key(config: Config, fingerprint: str) -> None:
    key = node_key(config.data_dir, create=False).public_key()
    if fingerprint_of(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)) != fingerprint:
        raise StartFailed(
            f"{config.data_dir / KEY_FILE} is not the key by which the other nodes know this node",
            "put that key back; if it is lost, see rivven cluster replace",
            ExitCode.CLUSTER,
        )


def _check_secrets(cluster: ClusterConfig, of_others: Mapping[int, tuple[str, ...]]) -> None:
    """Two nodes log in if each accepts the secret that the other uses, which is its first."""
    try:
        own = list(read_secrets(cluster))
    except ValueError:
        return  # The check of the files says why.
    for node_id, theirs in sorted(of_others.items()):
        if theirs and not (own[0] in theirs and theirs[0] in own):
            raise StartFailed(
                f"cluster.secret: node {node_id} and this node would not accept each other's secret",
                "put the secret back, and rotate it in steps with cluster.accepted_secret",
                ExitCode.CLUSTER,
            )


def _check_peer_tls(running: Config, cluster: ClusterConfig) -> None:
    assert running.cluster is not None
    if (running.cluster.tls is None) != (cluster.tls is None):
        raise StartFailed(
            "cluster.tls: the other nodes would not trust this node while only some have this section",
            "stop all nodes before you start one with this change",
            ExitCode.CLUSTER,
        )


def _check_settings(s: Services, config: Config) -> None:
    image, node_id = s.metadata.image, s.config.node.id
    try:
        registered = image.nodes.require_node(node_id)
        node = structs.replace(
            registered, defaults=registered_defaults(config), bucket=bucket_location(config)
        )
        image.nodes.check_encryption(node_id, config.storage.encryption.enabled)
        check_settings(image, image.nodes, node)
    except RivvenError as error:
        raise_if_final(error, node_id)
