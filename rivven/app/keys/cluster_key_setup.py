"""Builds the operations on keys for a node of a cluster that encrypts.

claim KEKs -> (partitions open) -> plan erasures -> (deleted topics go) -> carry out orders -> (serve)

An *order* is a key operation, such as an erasure, that the metadata tells the nodes to carry out.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable

from rivven.app.keys.encryption import Encryption
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.peer_interfaces import PeerCalls
from rivven.cluster.replicas import Replicas
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.keys.cluster.erasure_plans import ErasurePlans
from rivven.keys.cluster.kek_usage_reporting import KeyClaims
from rivven.keys.cluster.key_operation_runner import RETRY_SECONDS_MIN, OrderWorker
from rivven.keys.cluster.service import ClusterKeys
from rivven.keys.key_operations import KeyOperations


class NodeKeys:
    """Sets up encryption at rest when a cluster node starts: registers the node's key-encryption keys in the
    metadata (`claim`), and starts its part in cluster-wide key operations (`serve`).
    """

    def __init__(
        self,
        encryption: Encryption,
        metadata: MetadataService,
        replicas: Replicas,
        links: PeerCalls,
        reached: Callable[[int], Awaitable[None]],
    ) -> None:
        self._links = links
        self._reached = reached
        self._encryption = encryption
        self._metadata = metadata
        self._replicas = replicas
        provider, topic_keys = encryption.provider, encryption.topic_keys
        self._claims = KeyClaims(metadata, provider, topic_keys, encryption.signing)
        self.plans = ErasurePlans(metadata, replicas.directory, topic_keys, encryption.files, provider.name)
        replicas.before_deletion = self.plans.before_deletion

    async def claim(self) -> None:
        """Registers this node's key-encryption keys in the metadata, so that no other node uses them.

        It retries during elections. Raises StartFailed.
        """
        while True:
            try:
                return await self._claims.renew()
            except RivvenError as error:
                if error.code is ErrorCode.DUPLICATE_RESOURCE:
                    hint = (
                        "give each node its own keyring, alias or transit key, and put {node} into the"
                        " name in encryption.key; for a new node, run"
                        f" `rivven cluster remove {self._metadata.node_id}` and begin with empty directories"
                    )
                    raise StartFailed(
                        f"the cluster refuses this node: {error}", hint, ExitCode.KEYS
                    ) from None
                if error.code not in (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT):
                    raise StartFailed(
                        str(error), "repair the key store, and start the node again", ExitCode.KEYS
                    ) from None
            await asyncio.sleep(RETRY_SECONDS_MIN)

    async def serve(self, local: KeyOperations, trail: AuditTrail, tasks: Tasks) -> ClusterKeys:
        """Build the cluster's key service, and carry out the key operations that this node missed.

        Those that the key provider delays are retried later.
        """
        encryption = self._encryption
        # The keys of replicas that have moved away are kept, so a rewrap must include them.
        await encryption.topic_keys.open_all(encryption.topic_keys.stored())
        worker = OrderWorker(
            local=local,
            claims=self._claims,
            plans=self.plans,
            topic_keys=encryption.topic_keys,
            files=encryption.files,
            signing=encryption.signing,
            metadata=self._metadata,
            replicas=self._replicas,
            trail=trail,
        )
        service = ClusterKeys(
            local=local,
            claims=self._claims,
            worker=worker,
            check_name=encryption.key_names.check,
            metadata=self._metadata,
            reached=self._reached,
            links=self._links,
            tasks=tasks,
            entropy=os.urandom,
        )
        encryption.key_names = service
        await worker.work()
        tasks.spawn(worker.follow(), "orders about keys")
        return service
