"""The keys' part of the check whether a broker would start again.

`open_stored_keys` runs in a fresh process, so no cached login, passphrase or key can help it. It calls the
start's own `open_keys` on a view of the disk that keeps every write in memory, and then unwraps topic keys as
the start does. A start survives a topic whose keys do not open, but without its records, so that counts too.

A thorough run unwraps the keys of every topic on this node, with as many calls as a start. A regular run
takes SAMPLE_TOPICS of them: see `_sample_topics`. Both read every key file, which needs no provider.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from msgspec import Struct, convert, to_builtins

from rivven.app.encryption import encrypt_plain_secrets, key_provider_failure, needs_new_keyring, open_keys
from rivven.app.restart_check import RestartProblem
from rivven.app.subprocess_call import run_in_fresh_process
from rivven.cluster.metadata.key_operations import KeyOrders, kek_claim_id
from rivven.cluster.node_reports import unreadable_topics_reason
from rivven.config.models import Config
from rivven.core.plugin_lookup import UnknownExtension
from rivven.errors import RivvenError
from rivven.keys.former_keks import read_former_keks
from rivven.keys.key_file import PrivateOsFiles, disk_failures
from rivven.keys.key_store import KeyStore, StoredTopic
from rivven.keys.keyring_file import keyring_path
from rivven.keys.loaded_topic_keys import CALLS_MAX
from rivven.keys.loader import load_provider
from rivven.keys.metered_provider import ObservedProvider
from rivven.keys.secrets import Secrets
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import MalformedErasure
from rivven.keys.topic_keyring import decode_ring
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.encryption.sealed_topic_scan import scan_topics
from rivven.log.files import Lock, OsFiles, WrappedFiles
from rivven.log.offline.overlay_files import DryRun
from rivven_keys.files import check_directory_of
from rivven_keys.provider import KeyContext, KeyProviderError, KeyRefused, ProviderUnavailable

if TYPE_CHECKING:
    from rivven.app.services import Services

SAMPLE_TOPICS: Final = 32
"""How many topics' keys a regular run unwraps, however many topics there are."""

CHECK_SECONDS: Final = 90.0
"""Enough for some ten thousand topics, and less than a request of the Admin API may take."""

_RESCUE: Final = (
    "the running broker may hold the only copy of the keys: put back what is missing, or make a new KEK and"
    " run `rivven keys rewrap`"
)


class KeyCheckOrder(Struct, frozen=True):
    """What the broker asks of the fresh process."""

    cluster_id: str
    has_keys: bool
    key_ids: dict[UUID, list[bytes]] = {}
    """By topic with a replica here: the keys that its file must have."""
    unwrap: list[UUID] = []


class KeyCheckResult(Struct):
    """What the fresh process has found."""

    refusal: str = ""
    """Why the start would fail."""
    unreachable: str = ""
    """The error of a provider that has not answered. The remaining topics were not tried then."""
    failed: dict[UUID, str] = {}
    opened: list[UUID] = []
    claim: str = ""
    """The claim of the default KEK, which a cluster must accept."""


@dataclass
class KeyCheck:
    """Asks a fresh process whether the keys would open, and judges its answer. Runs on the event loop."""

    services: Services
    failed: Collection[UUID] = ()
    """The topics whose keys have not opened in the last run."""

    async def problems(self, config: Config, thorough: bool) -> list[RestartProblem]:
        """Implements `restart_check.Part`."""
        encryption = self.services.storage.encryption
        while True:
            metadata_key = encryption and encryption.metadata_key.wrapped
            before = {} if encryption is None else encryption.topic_keys.stored()
            order = to_builtins(self._build_request(before, thorough))
            answer = await run_in_fresh_process(
                f"{__name__}:open_stored_keys",
                config,
                order,
                CHECK_SECONDS,
                brokers=self.services.machine_processes,
            )
            result = convert(answer, KeyCheckResult)
            # A shredding may have destroyed the KEK of a file that the process had already read.
            if not result.refusal or metadata_key == (encryption and encryption.metadata_key.wrapped):
                break
        if encryption is not None:
            now = encryption.topic_keys.stored()
            result.failed = {
                topic_id: why
                for topic_id, why in result.failed.items()
                if before.get(topic_id) == now.get(topic_id)
            }
            for topic_id in result.opened:
                encryption.topic_keys.note_opened(topic_id)
        if not (result.refusal or result.unreachable):
            self.failed = set(result.failed)
        return self._problems_from_result(result)

    def _build_request(self, stored: dict[UUID, StoredTopic], thorough: bool) -> KeyCheckOrder:
        s = self.services
        if s.storage.encryption is None:
            return KeyCheckOrder(s.storage.cluster_id, has_keys=False)
        here = {partition.topic_id for partition in s.replicas}
        key_ids = {
            topic_id: list(stored[topic_id].key_ids) if topic_id in stored else [] for topic_id in here
        }
        by_age = [
            topic
            for topic in s.storage.encryption.topic_keys.least_recently_opened()
            if topic.topic_id in here
        ]
        doubtful = {*self.failed, *s.storage.encryption.topic_keys.waiting()} & here
        unwrap = sorted(here) if thorough else _sample_topics(by_age, doubtful)
        return KeyCheckOrder(s.storage.cluster_id, True, key_ids, unwrap)

    def _problems_from_result(self, result: KeyCheckResult) -> list[RestartProblem]:
        s, found = self.services, []
        if result.refusal:
            hint = _RESCUE if s.storage.encryption is not None else "correct storage.encryption"
            found.append(RestartProblem(result.refusal, hint))
        if result.unreachable:
            reason = f"the key provider does not answer: {result.unreachable}"
            found.append(RestartProblem(reason, "wait until it answers; no key is known to be lost", True))
        topics = s.metadata.image.topics_by_id
        if failed := sorted((topics[key].name, why) for key, why in result.failed.items() if key in topics):
            reason = unreadable_topics_reason([name for name, _ in failed], failed[0][1])
            found.append(RestartProblem(reason, _RESCUE))
        if result.claim and s.cluster is not None:
            nodes = s.metadata.image.nodes
            try:
                s.metadata.image.of(KeyOrders).check_claims(
                    nodes.require_node(s.config.node.id).member, {result.claim}, nodes
                )
            except RivvenError as error:
                found.append(
                    RestartProblem(str(error), "give each node its own keyring, alias or transit key")
                )
        return found


def _sample_topics(by_age: Sequence[StoredTopic], doubtful: Collection[UUID]) -> list[UUID]:
    """Chooses the topics of a regular run. `by_age` begins with the keys that have not opened for longest.

    Doubtful topics come first, so that no failure is forgotten. Then comes one topic for each KEK, because a
    KEK is lost for all its topics at once. What opens moves to the end, so all topics get their turn.
    """
    one_for_each_kek: dict[str, UUID] = {}
    for topic in by_age:
        one_for_each_kek.setdefault(topic.wrapped.key_id, topic.topic_id)
    ranked = [*sorted(doubtful), *one_for_each_kek.values(), *(topic.topic_id for topic in by_age)]
    return list(dict.fromkeys(ranked))[:SAMPLE_TOPICS]


# -- in the fresh process ------------------------------------------------------------------------------------


class _Unlocked(WrappedFiles):
    """Takes no locks, which the running broker holds."""

    def lock(self, path: str) -> Lock | None:
        if os.path.isdir(os.path.dirname(path)):
            check_directory_of(path)
        return _NoLock()


class _NoLock:
    def release(self) -> None:
        """There is nothing to release."""


def open_stored_keys(config: Config, argument: Any) -> Any:
    """Takes a `KeyCheckOrder` and returns a `KeyCheckResult`, both as JSON values. It changes no file."""
    order, result = convert(argument, KeyCheckOrder), KeyCheckResult()
    settings = config.storage.encryption
    try:
        provider = load_provider(settings, config.data_dir, read_only=True)
    except (UnknownExtension, KeyProviderError) as error:
        return to_builtins(KeyCheckResult(refusal=f"storage.encryption.key_source: {error}"))
    provider.node_id = None if config.cluster is None else config.node.id
    try:
        _open_and_check_keys(config, provider, order, result)
    except ProviderUnavailable as error:
        result.unreachable = str(error)
    except KeyProviderError as error:
        result.refusal = key_provider_failure(settings, error).reason
    except MalformedErasure as error:
        result.refusal = f"the operation in the key store cannot be read: {error}"
    finally:
        provider.log_out()
        provider.close()
    return to_builtins(result)


def _open_and_check_keys(
    config: Config, provider: ObservedProvider, order: KeyCheckOrder, result: KeyCheckResult
) -> None:
    settings, data_dir = config.storage.encryption, str(config.data_dir)
    settings = settings.model_copy(update={"key_directory": settings.key_directory_of(config.data_dir)})
    files = _Unlocked(DryRun().view(PrivateOsFiles()))
    sealed = order.has_keys  # A start with keys seals the journal.
    if needs_new_keyring(files, settings, first_keys=not sealed):
        _check_creatable(keyring_path(settings, settings.key_directory_of(config.data_dir)))
        if not sealed:
            return  # The start makes all keys itself, and needs nothing that could be missing.
    opened = open_keys(files, data_dir, settings, provider, order.cluster_id, sealed, may_make_keyring=False)
    secrets = Secrets(files, data_dir, os.urandom, opened.store, opened.metadata_key.secrets_key())
    encrypt_plain_secrets(opened.store, secrets)
    ErasureFiles(files, opened.store).load_erasure()
    read_former_keks(files, opened.store.path)
    stored = _read_topics(opened.store, f"{data_dir}/{PARTITIONS_NAME}", order, result)
    _unwrap_topics(provider, [stored[key] for key in order.unwrap if key in stored], order, result)
    if config.cluster is not None:
        result.claim = _default_key_claim(provider)


def _check_creatable(keyring: Path) -> None:
    folder = next(parent for parent in keyring.parents if parent.exists())
    if not folder.is_dir() or not os.access(folder, os.W_OK | os.X_OK):
        raise KeyRefused(f"{keyring}: the keyring cannot be created, because {folder} cannot be written")
    if folder == keyring.parent:
        with disk_failures(str(keyring)):
            check_directory_of(str(keyring))


def _read_topics(
    store: KeyStore, partitions_path: str, order: KeyCheckOrder, result: KeyCheckResult
) -> dict[UUID, StoredTopic]:
    """Reads the key files, and notes the topics whose file is missing, damaged or outdated."""
    stored, unreadable = store.topics()
    result.failed |= {topic_id: why for topic_id, why in unreadable.items() if topic_id in order.key_ids}
    without = order.key_ids.keys() - stored.keys() - unreadable.keys()
    sealed = scan_topics(OsFiles(), partitions_path, without).sealed if without else set()
    for topic_id, key_ids in order.key_ids.items():
        if topic_id in without and (key_ids or topic_id in sealed):
            result.failed[topic_id] = f"{store.topic_path(topic_id)} is missing"
        elif topic_id in stored and not set(key_ids) <= set(stored[topic_id].key_ids):
            result.failed[topic_id] = f"{store.topic_path(topic_id)} is an older copy, and lacks a key"
    return {topic_id: topic for topic_id, topic in stored.items() if topic_id not in result.failed}


def _unwrap_topics(
    provider: ObservedProvider, topics: Sequence[StoredTopic], order: KeyCheckOrder, result: KeyCheckResult
) -> None:
    context = KeyContext(order.cluster_id)

    def unwrap(topic: StoredTopic) -> None:
        if result.unreachable:
            return  # Thousands of failing calls would keep the provider from recovering.
        try:
            decode_ring(provider.unwrap(topic.wrapped, context.topic(topic.topic_id)), topic.key_ids).wipe()
        except ProviderUnavailable as error:
            result.unreachable = str(error)
        except KeyProviderError as error:
            result.failed[topic.topic_id] = str(error)
        else:
            result.opened.append(topic.topic_id)

    with ThreadPoolExecutor(CALLS_MAX) as threads:
        list(threads.map(unwrap, topics))


def _default_key_claim(provider: ObservedProvider) -> str:
    try:
        return kek_claim_id(provider.name, provider.current_id(""))
    except KeyProviderError:
        return ""  # A start goes on without it, if the stored keys open.
