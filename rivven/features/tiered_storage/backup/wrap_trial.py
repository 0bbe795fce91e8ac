"""Tries every key with which a restored node will wrap, before the restore changes anything.

That the backup opens proves only that the old nodes' keys unwrap. The restored node wraps with the keys that
its own configuration and id lead to, which may be others.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from typing import Final
from uuid import UUID

from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.keys.loader import load_provider
from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.keyring import is_key_name
from rivven_keys.provider import KeyContext, KeyGone, KeyRefused

_TRIAL_BYTES: Final = 32


def try_wraps(config: Config, restoration: Restoration) -> None:
    """Wraps random bytes once under each key name, and stores nothing. Blocks.

    Raises StartFailed for a topic's key that is missing or refused, and otherwise KeyProviderError.
    """
    context, topics = KeyContext(restoration.image.cluster_id), restoration.image.topics_by_id
    with closing(load_provider(config.storage.encryption, config.data_dir, read_only=True)) as provider:
        provider.use_for(config.node.id, runs_alone=config.cluster is None)
        _try_wrap(provider, "", context.metadata())
        for name, topic_id in dict(_key_names(restoration)).items():
            try:
                _try_wrap(provider, name, context.topic(topic_id))
            except (KeyGone, KeyRefused) as error:
                raise StartFailed(
                    f"this node cannot wrap the keys of topic {topics[topic_id].name} with the key"
                    f" {provider.named(name)!r}: {error}",
                    "create that key and let this node use it, or name another for it in"
                    " storage.encryption.key_names; nothing was changed",
                    ExitCode.KEYS,
                ) from None


def _key_names(restoration: Restoration) -> Iterator[tuple[str, UUID]]:
    """Yields the key names of each topic. One that has just got another is still stored under the old one."""
    for topic in restoration.topics:
        settings = restoration.config_of(topic)
        if settings.encryption_enabled:
            yield settings.encryption_key, topic.topic_id
        if restoration.keys.get(topic.topic_id):
            stores = (store for store in restoration.backup.stores if topic.topic_id in store.topics)
            yield next(stores).topics[topic.topic_id].key_name, topic.topic_id


def _try_wrap(provider: MeteredProvider, name: str, context: dict[str, str]) -> None:
    try:
        provider.wrap(name, os.urandom(_TRIAL_BYTES), context)
    except KeyGone:
        is_made_by_restore = provider.keyring is not None and is_key_name(provider.named(name))
        if not is_made_by_restore:
            raise
