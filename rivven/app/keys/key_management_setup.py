"""Builds and starts what `rivven keys` needs of a broker that encrypts; imported only there."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from rivven.app.keys.encryption import Encryption
from rivven.app.outgoing_work import Work
from rivven.app.services import Services
from rivven.cluster.metadata.nodes import ENCRYPTED
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.errors import RivvenError
from rivven.keys.keks import Keks
from rivven.keys.key_expiry import follow_key_expiries
from rivven.keys.key_operations import KeyOperations
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.passphrase import LivePassphrase
from rivven.keys.provider_move import ProviderMove
from rivven.keys.shredding.topic_files import TopicErasure
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.encryption.reencryption import Reencryptor
from rivven.log.encryption.sealed_only_topics import SealedSurvey
from rivven.log.partition_log import PartitionLog
from rivven_shared.listing import first_few

if TYPE_CHECKING:
    from rivven.app.keys.cluster_key_setup import NodeKeys

_NAMES_SHOWN = 10
"""The most topics that the warning about unencrypted writes names."""

_log = logging.getLogger("rivven.keys")


async def start_key_operations(s: Services, encryption: Encryption, node_keys: NodeKeys | None) -> None:
    """Starts the service for operations on encryption keys, and resumes re-encryption and interrupted
    operations.

    Raises StartFailed.
    """
    settings = s.config.storage.encryption
    if not settings.enabled:
        _warn_of_plain_writes(s, encryption)
    encryption.register_metrics(s.metrics)
    _follow_expiries(s, encryption)
    files = encryption.files

    def logs() -> list[PartitionLog]:
        return [partition.log for partition in s.replicas]

    reencryptor = Reencryptor(
        logs=logs,
        keys=encryption.topic_keys,
        claims=s.rewritten_now,
        workers=s.cleaners,
        clock=s.clock,
        bytes_per_second=settings.reencrypt_bytes_per_second,
    )
    keks = Keks(
        encryption.provider,
        encryption.topic_keys,
        encryption.metadata_key,
        files,
        s.clock,
        lambda: s.metadata.image.topics_by_id,
    )
    operations = KeyOperations(
        keks=keks,
        topic_keys=encryption.topic_keys,
        files=files,
        signing=encryption.signing,
        audit_signing=s.audit_signing,
        topics=TopicErasure(s.metadata, s.replicas, f"{s.config.data_dir}/{PARTITIONS_NAME}"),
        metadata=s.metadata,
        reencryptor=reencryptor,
        trail=s.trail,
        tasks=s.tasks,
        clock=s.clock,
        metrics=s.metrics,
        rotation_days=settings.key_rotation_days,
        mover=_provider_move(s, encryption, keks),
        copies=encryption.copies,
        on_change=partial(_check_restart, s),
    )
    operations.passphrase = LivePassphrase(encryption.provider, s.config.node.id, s.read_config)
    operations.age.own_days = lambda: {
        tenant.key: tenant.key_rotation_days
        for tenant in s.metadata.image.realms.tenants.values()
        if tenant.key and tenant.key_rotation_days and tenant.state != "erasing"
    }
    try:
        await operations.start(changes_keys=s.outgoing.allows(Work.KEY_CHANGES))
    except RivvenError as error:
        raise StartFailed(
            f"an operation on keys cannot go on: {error}",
            "restore the key store's state from its own backup",
            ExitCode.KEYS,
        ) from None
    s.tasks.spawn(reencryptor.run(), "re-encryption")
    s.tasks.spawn(SealedSurvey(logs, encryption.topic_keys).run(), "only sealed topics")
    s.keys = operations if node_keys is None else await node_keys.serve(operations, s.trail, s.tasks)


def _follow_expiries(s: Services, encryption: Encryption) -> None:
    provider = encryption.provider

    def keks_of_provider(one: MeteredProvider | None) -> set[str]:
        wrapped = encryption.topic_keys.wrapped_keys()
        return {key.key_id for key in wrapped if one is not None and key.provider == one.name}

    def previous() -> MeteredProvider | None:
        """The previous provider, while it may have a key that is in use."""
        return provider.previous if keks_of_provider(provider.previous) else None

    where = "storage.encryption"
    follow_key_expiries(s.expiries, where, lambda: provider, lambda: keks_of_provider(provider))
    follow_key_expiries(
        s.expiries, f"{where}.previous", previous, lambda: keks_of_provider(provider.previous)
    )


def _provider_move(s: Services, encryption: Encryption, keks: Keks) -> ProviderMove:
    return ProviderMove(
        running=s.config,
        read_config=s.read_config,
        keks=keks,
        topic_keys=encryption.topic_keys,
        metadata=s.metadata,
        copies=encryption.copies,
        trail=s.trail,
    )


def _check_restart(s: Services, all_open: bool) -> None:
    """Renews the verdict on a restart if the keys are in doubt, or may just have been saved."""
    if not all_open or s.restart_check.verdict.problems:
        s.restart_check.schedule_soon()


def _warn_of_plain_writes(s: Services, encryption: Encryption) -> None:
    """Warns of topics that were encrypted by the broker's default, which is now off.

    A topic with its own `encryption.enabled` is left out, because somebody has chosen that value.
    """
    names = []
    stored = encryption.topic_keys.stored()
    for topic in s.metadata.image.topics.values():
        keys = stored.get(topic.topic_id)
        # Remote keys encrypt only objects in the bucket, and a plain topic may have them too.
        has_local_key = keys is not None and not set(keys.key_ids) <= set(keys.remote_ids)
        if has_local_key and ENCRYPTED not in topic.configs:
            names.append(topic.name)
    if not names:
        return
    names.sort(key=lambda name: (name.startswith("__"), name))  # Internal topics come last.
    shown = first_few(names, _NAMES_SHOWN)
    _log.warning(
        "storage.encryption.enabled is false, so new records of these formerly encrypted topics are written"
        " unencrypted: %s; to go on encrypting, set it to true (RIVVEN_STORAGE__ENCRYPTION__ENABLED=true)"
        " and restart",
        shown,
    )
