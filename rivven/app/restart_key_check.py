"""The keys' part of the check whether a broker would start again.

`open_stored_keys` runs in a fresh process, so no cached login, passphrase or key can help it. It calls the
start's own `open_keys` on a view of the disk that keeps every write in memory, and then unwraps topic keys as
the start does. A start survives a topic whose keys do not open, but without its records, so that counts too.
It counts only while this broker has those keys in memory: otherwise a restart loses nothing. A key file
counts even then, because the broker has its last copy, which opens once the provider lets it.

The process logs in anew. `keys.login_turns` keeps that from locking the account, and tells the process
which logins count as refused.

A thorough run unwraps the keys of every topic on this node, with as many calls as a start. A regular run
takes SAMPLE_TOPICS of them: see `_sample_topics`. Both read every key file, which needs no provider.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from msgspec import Struct, convert, structs, to_builtins

from rivven.app.keys.encryption import (
    encrypt_plain_secrets,
    key_provider_failure,
    needs_new_keyring,
    open_keys,
)
from rivven.app.restart.restart_check import RestartProblem
from rivven.app.subprocess_call import NoProcess, NotChecked, run_in_fresh_process
from rivven.cluster.metadata.key_operations import KeyOrders, kek_claim_id
from rivven.cluster.node_reports import unreadable_topics_reason
from rivven.config.models import Config
from rivven.core.plugin_lookup import UnknownExtension
from rivven.errors import RivvenError
from rivven.keys.former_keks import read_former_keks
from rivven.keys.key_file import KeyFileRefused, PrivateOsFiles, disk_failures
from rivven.keys.key_store import KeyStore, StoredTopic
from rivven.keys.keyring_file import keyring_path
from rivven.keys.loaded_topic_keys import CALLS_MAX
from rivven.keys.loader import load_provider
from rivven.keys.login_turns import (
    AccountAtRisk,
    LoginTurns,
    installed_login,
    lockable_logins,
    note_login_by_calls,
)
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.secrets import Secrets
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.record import MalformedErasure
from rivven.keys.topic_keyring import decode_ring
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.encryption.sealed_topic_scan import scan_topics
from rivven.log.files import Lock, OsFiles, WrappedFiles
from rivven.log.offline.overlay_files import DryRun
from rivven_keys.files import check_directory_of
from rivven_keys.logins import LOGINS, PAUSE_SECONDS, Attempt, Login
from rivven_keys.provider import KeyContext, KeyProviderError, KeyRefused, ProviderUnavailable

if TYPE_CHECKING:
    from rivven.app.services import Services

SAMPLE_TOPICS: Final = 32
"""How many topics' keys a regular run unwraps, however many topics there are."""

CHECK_SECONDS: Final = 90.0
"""Enough for some ten thousand topics, and less than a request of the Admin API may take."""

_LAST_COPY: Final = "the running broker may hold the only copy of the keys"
_MEND_FILE: Final = (
    "correct or put back the file that is named; `rivven keys rewrap` writes lost key files again"
)
_MEND_ACCESS: Final = "correct what is named, such as the credentials or what the provider allows this broker"
_MEND_KEK: Final = "put back what is missing, or make a new KEK and run `rivven keys rewrap`"
_AT_RISK: Final = (
    "the key provider has refused other logins to this account, and more attempts could lock it; give those"
    " nodes new credentials"
)


class KeyCheckOrder(Struct, frozen=True):
    """What the broker asks of the fresh process."""

    cluster_id: str
    has_keys: bool
    key_ids: dict[UUID, list[bytes]] = {}
    """By topic with a replica here: the keys that its file must have."""
    unwrap: list[UUID] = []
    refused_logins: list[Login] = []
    """The logins that count as refused, without an attempt."""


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
    remedy: str = ""
    """What to do about `refusal`."""
    remedies: dict[UUID, str] = {}
    """What to do about the topics that the provider has not opened."""
    attempts: list[Attempt] = []


class KeyCheck:
    """Asks a fresh process whether the keys would open, and judges its answer. Runs on the event loop."""

    def __init__(self, services: Services) -> None:
        self.services = services
        self.turns = LoginTurns(services.questions, LOGINS, services.clock)
        self._failed: set[UUID] = set()
        """The topics whose keys have not opened in the last run."""
        self._logins: list[Login] | None = None
        """The logins of the last run, by which a changed credential is recognised."""

    async def problems(self, config: Config, thorough: bool) -> list[RestartProblem]:
        """Returns why a start with this configuration would lack keys. Raises NotChecked."""
        logins = await asyncio.to_thread(lockable_logins, config.storage.encryption)
        changed = [] if self._logins is None else [login for login in logins if login not in self._logins]
        try:
            result = await self._run(config, thorough, logins, changed)
        except NoProcess:
            # An upgrade goes on despite a lack of memory, so that must hide no lost file. It is not
            # returned as a problem, which would outlast its repair for as long as no process starts.
            if lost := self._problems_from_result(await self._read_key_files()):
                raise NotChecked(f"{lost[0].reason}; {lost[0].hint}") from None
            raise
        self._logins = logins
        if not (result.refusal or result.unreachable):
            self._failed = set(result.failed)
        found = self._problems_from_result(result)
        may_lose = bool(found) and await self._is_loss(config)
        return [problem._replace(may_lose=may_lose) for problem in found]

    async def _is_loss(self, failing: Config) -> bool:
        """Whether the keys also fail with the settings that the broker runs, which a typo does not reach."""
        running = self.services.config
        if self.services.storage.encryption is None:
            return False
        if _way_to_keys(failing) == _way_to_keys(running):
            return True
        logins = await asyncio.to_thread(lockable_logins, running.storage.encryption)
        try:
            return bool(self._problems_from_result(await self._run(running, True, logins, [])))
        except NotChecked:
            return True

    async def _run(
        self, config: Config, thorough: bool, logins: list[Login], changed: list[Login]
    ) -> KeyCheckResult:
        encryption = self.services.storage.encryption
        while True:
            metadata_key = encryption and encryption.metadata_key.wrapped
            try:
                async with self.turns.turn(logins, changed) as refused:
                    before = {} if encryption is None else encryption.topic_keys.stored()
                    order = self._build_request(before, thorough)
                    result = await self._ask_process(config, structs.replace(order, refused_logins=refused))
            except AccountAtRisk:
                raise NotChecked(_AT_RISK) from None
            # A shredding may have destroyed the KEK of a file that the process had already read.
            if not result.refusal or metadata_key == (encryption and encryption.metadata_key.wrapped):
                break
        if encryption is not None:
            _forget_changed_topics(result, before, encryption.topic_keys.stored())
            for topic_id in result.opened:
                encryption.topic_keys.note_opened(topic_id)
        return result

    async def _read_key_files(self) -> KeyCheckResult:
        """Reads the topics' files in the running broker's key store, on a thread, and asks no provider."""
        s, result = self.services, KeyCheckResult()
        if (encryption := s.storage.encryption) is None:
            return result
        before = encryption.topic_keys.stored()
        order, partitions = self._build_request(before, False), f"{s.config.data_dir}/{PARTITIONS_NAME}"
        try:
            await asyncio.to_thread(_read_topics, encryption.store, partitions, order, result)
        except KeyProviderError as error:
            return KeyCheckResult(refusal=str(error), remedy=_MEND_FILE)
        _forget_changed_topics(result, before, encryption.topic_keys.stored())
        return result

    async def _ask_process(self, config: Config, order: KeyCheckOrder) -> KeyCheckResult:
        function, brokers = f"{__name__}:open_stored_keys", self.services.machine_processes
        answer = await run_in_fresh_process(
            function, config, to_builtins(order), CHECK_SECONDS, brokers=brokers
        )
        result = convert(answer, KeyCheckResult)
        for attempt in result.attempts:
            LOGINS.note(attempt.login, refused=attempt.refused)
        return result

    def _build_request(self, stored: dict[UUID, StoredTopic], thorough: bool) -> KeyCheckOrder:
        s = self.services
        if s.storage.encryption is None:
            return KeyCheckOrder(s.storage.cluster_id, has_keys=False)
        with_replica = {partition.topic_id for partition in s.replicas}
        here = with_replica & s.storage.encryption.topic_keys.in_memory()
        key_ids = {
            topic_id: list(stored[topic_id].key_ids) if topic_id in stored else []
            for topic_id in here | (with_replica & stored.keys())
        }
        by_age = [
            topic
            for topic in s.storage.encryption.topic_keys.least_recently_opened()
            if topic.topic_id in here
        ]
        doubtful = {*self._failed, *s.storage.encryption.topic_keys.waiting()} & here
        unwrap = sorted(here) if thorough else _sample_topics(by_age, doubtful)
        return KeyCheckOrder(s.storage.cluster_id, True, key_ids, unwrap)

    def _problems_from_result(self, result: KeyCheckResult) -> list[RestartProblem]:
        s, found = self.services, []
        if result.refusal:
            hint = f"{_LAST_COPY}: {result.remedy or _MEND_KEK}"
            if s.storage.encryption is None:
                hint = "correct storage.encryption"
            found.append(RestartProblem(result.refusal, hint))
        if result.unreachable:
            reason = f"the key provider does not answer: {result.unreachable}"
            found.append(RestartProblem(reason, "wait until it answers; no key is known to be lost", True))
        topics = s.metadata.image.topics_by_id
        if failed := sorted((topics[key].name, key) for key in result.failed if key in topics):
            _, first = failed[0]
            reason = unreadable_topics_reason([name for name, _ in failed], result.failed[first])
            found.append(RestartProblem(reason, f"{_LAST_COPY}: {result.remedies.get(first, _MEND_FILE)}"))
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


def _forget_changed_topics(
    result: KeyCheckResult, before: dict[UUID, StoredTopic], now: dict[UUID, StoredTopic]
) -> None:
    """A file that the broker has replaced or removed during the check proves nothing."""
    result.failed = {key: why for key, why in result.failed.items() if before.get(key) == now.get(key)}


def _way_to_keys(config: Config) -> object:
    """All of a configuration that decides whether the stored keys open."""
    return config.storage.encryption, config.data_dir, config.node.id, config.cluster is None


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
    order = convert(argument, KeyCheckOrder)
    for login in order.refused_logins:
        LOGINS.hold(login, math.inf)
    result = _open_at_provider(config, order)
    result.attempts = LOGINS.attempts()
    return to_builtins(result)


def _open_at_provider(config: Config, order: KeyCheckOrder) -> KeyCheckResult:
    settings, result = config.storage.encryption, KeyCheckResult()
    # A built-in provider records its own logins. One from a package is judged here, by its calls.
    login = installed_login(settings)
    if login is not None and LOGINS.is_held(login):
        refusal = (
            f"the key provider {settings.key_source} has refused this broker; it is asked again after"
            f" {PAUSE_SECONDS / 60:g} minutes, or once its options or their secrets change"
        )
        return KeyCheckResult(refusal=refusal, remedy=_MEND_ACCESS)
    try:
        provider = load_provider(settings, config.data_dir, read_only=True)
    except (UnknownExtension, KeyProviderError) as error:
        if login is not None and isinstance(error, KeyRefused):
            LOGINS.note(login, refused=True)
        return KeyCheckResult(refusal=f"storage.encryption.key_source: {error}", remedy=_MEND_ACCESS)
    provider.use_for(config.node.id, runs_alone=config.cluster is None)
    try:
        _open_and_check_keys(config, provider, order, result)
    except ProviderUnavailable as error:
        result.unreachable = str(error)
    except KeyProviderError as error:
        result.refusal = key_provider_failure(settings, error).reason
        result.remedy = _remedy_for(error)
    except MalformedErasure as error:
        result.refusal = f"the operation in the key store cannot be read: {error}"
        result.remedy = _MEND_FILE
    finally:
        provider.log_out()
        provider.close()
    if login is not None:
        note_login_by_calls(login, provider)
    return result


def _remedy_for(error: KeyProviderError) -> str:
    if isinstance(error, KeyFileRefused):
        return _MEND_FILE
    return _MEND_ACCESS if isinstance(error, KeyRefused) else _MEND_KEK


def _open_and_check_keys(
    config: Config, provider: MeteredProvider, order: KeyCheckOrder, result: KeyCheckResult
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
    provider: MeteredProvider, topics: Sequence[StoredTopic], order: KeyCheckOrder, result: KeyCheckResult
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
            result.remedies[topic.topic_id] = _remedy_for(error)
        else:
            result.opened.append(topic.topic_id)

    with ThreadPoolExecutor(CALLS_MAX) as threads:
        list(threads.map(unwrap, topics))


def _default_key_claim(provider: MeteredProvider) -> str:
    try:
        return kek_claim_id(provider.name, provider.current_id(""))
    except KeyProviderError:
        return ""  # A start goes on without it, if the stored keys open.
