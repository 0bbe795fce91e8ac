"""Opens encryption at rest, in this order: provider, key store, metadata key, topic keys, secrets.

A broker has keys if encryption is on or ever was, so that sealed data stays readable and the metadata stays
sealed. This driver never replaces anything, and creates keys only if none exist. An unreachable provider is
retried until `provider_timeout_secs`. Any other problem fails the start with a one-line message.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple
from uuid import UUID

from rivven.api.encryption_check import KeyNames
from rivven.app.outgoing_work import OutgoingWork, Work, refusal_of
from rivven.clock import Clock
from rivven.config.models import Config
from rivven.config.storage import EncryptionConfig, provider_location
from rivven.core.plugin_lookup import UnknownExtension
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.errors import InvalidConfig, RivvenError
from rivven.keys.bootstrap import BOOTSTRAP_NAME, MetadataKey
from rivven.keys.former_keks import last_former_provider, read_former_keks
from rivven.keys.key_file import KeyFileRefused, disk_failures
from rivven.keys.key_store import STATE_NAME, KeyStore, open_key_store, require_secrets
from rivven.keys.key_store_backup import StoreCopies
from rivven.keys.keyring_file import create_keyring, keyring_path
from rivven.keys.loaded_topic_keys import TracesOf
from rivven.keys.loader import load_provider
from rivven.keys.metered_provider import OPERATIONS, OUTCOMES, MeteredProvider
from rivven.keys.refused_start import (
    clear_refused_logins,
    mark_refused_factory,
    mark_refused_logins,
    require_untried_login,
)
from rivven.keys.secrets import PLAIN_FILES, Secrets
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.topic_keys import KeySettings, TopicKeys
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.encryption.sealed_topic_scan import scan_topics
from rivven.log.files import Files, OsFiles
from rivven.machine.journal_sealing import JournalKey
from rivven.telemetry import Metrics
from rivven.workers.threads import LoopThreads
from rivven_keys.provider import (
    BuiltInProvider,
    KeyContext,
    KeyGone,
    KeyMismatch,
    KeyProviderError,
    ProviderUnavailable,
)

_log = logging.getLogger("rivven.keys")

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.2, 5.0
"""The delay before retrying an unreachable provider. It doubles each time, minus up to half as jitter."""

GONE_SECONDS = 5.0
"""How long a start keeps asking for a key that the key provider does not find, since that key may have just
been changed.
"""

OLD_KEYS_WARNING = "Take the newest backup, keep what it replaces, and repeat later rotations and shreddings"

JOURNAL_MARK = "metadata-journal"
"""The key store file which records that the metadata is encrypted. A plain journal then means tampering."""

ORPHANS_NAMED_MAX = 5
"""A warning names at most this many unknown topics that still have keys."""


class OpenedKeys(NamedTuple):
    """The key provider, with the key store and metadata key that it opened."""

    provider: MeteredProvider
    store: KeyStore
    metadata_key: MetadataKey
    made: bool
    """Whether the encryption keys were created by this start, and not loaded."""


class Encryption:
    """A broker's keys between `open_encryption` and `close`. Use them only on the event loop."""

    def __init__(
        self,
        settings: EncryptionConfig,
        opened: OpenedKeys,
        secrets: Secrets,
        topic_keys: TopicKeys,
        files: Files,
        *,
        journal_was_sealed: bool,
        copies: StoreCopies,
    ) -> None:
        self._settings = settings
        self.copies = copies
        self.provider = opened.provider
        self.store = opened.store
        self.metadata_key = opened.metadata_key
        self.secrets = secrets
        self.topic_keys = topic_keys
        self.journal_was_sealed = journal_was_sealed
        self.known_keys = KnownKeys(opened.provider)
        self.key_names: KeyNames = self.known_keys
        self.files = ErasureFiles(files, opened.store)
        self.signing = ErasureSigning(secrets, os.urandom)

    def journal_key(self) -> JournalKey:
        """The key of the metadata journal."""
        return JournalKey(self.metadata_key.journal_key(), self._settings.algorithm)

    async def mark_journal_sealed(self) -> None:
        """Record that an unencrypted journal must be refused from now on. Raises KeyProviderError."""
        if not self.journal_was_sealed:
            await asyncio.to_thread(self.store.write_secret, JOURNAL_MARK, b"sealed")
            self.journal_was_sealed = True

    async def destroy_removed_keys(self, removed: Iterable[UUID], existing: Iterable[UUID]) -> None:
        """Destroy the keys of topics whose remains were removed at this start.

        Keys of other unknown topics are kept and reported, because the data directory may be an older copy
        than the key store. They are opened so that a rewrap includes them.
        """
        for topic_id in removed:
            try:
                await self.topic_keys.forget(topic_id)
            except RivvenError as error:
                _log.error("cannot destroy the keys of the deleted topic %s: %s", topic_id, error)
        orphans = sorted({topic.topic_id for topic in self.topic_keys.wrapped()} - set(existing))
        if orphans:
            _log.warning(
                "the key store has keys of %d topics that do not exist here (%s): an older copy of the data"
                " directory, or a deletion that a crash interrupted",
                len(orphans),
                ", ".join(map(str, orphans[:ORPHANS_NAMED_MAX])),
            )
            await self.topic_keys.open_all(orphans)

    def register_metrics(self, metrics: Metrics) -> None:
        """Report calls to the provider, and missing keys, in the metrics."""
        calls = {
            (operation, outcome): partial(self.provider.calls, operation, outcome)
            for operation in OPERATIONS
            for outcome in OUTCOMES
        }
        keys = self.topic_keys
        metrics.watch_keys(calls, lambda: keys.waiting_topics, lambda: keys.data_keys)

    def close(self) -> None:
        """Wipe the keys in memory, and close the key store and the provider."""
        self.topic_keys.close()
        self.metadata_key.wipe()
        self.store.close()
        self.provider.close()


class KnownKeys:
    """Checks key names with the provider, on the event loop. Implements `api.encryption_check.KeyNames`."""

    def __init__(self, provider: BuiltInProvider) -> None:
        self._provider = provider
        self._turn = asyncio.Lock()
        """Serialises the checks at the key provider, because anyone who may create topics can cause one."""
        self.of_a_tenant: Callable[[str, str], bool] = lambda _name, _kek: False
        """Whether a key name resolves to a key-encryption key that a tenant uses under another name."""

    async def check(self, name: str) -> None:
        """Raises InvalidConfig for an unknown or tenant's key, ProviderUnavailable without an answer."""
        async with self._turn:
            try:
                kek = await asyncio.to_thread(self._provider.current_id, name)
            except ProviderUnavailable:
                raise ProviderUnavailable(
                    "encryption.key: the key provider cannot be reached, so the key cannot be checked"
                ) from None
            except KeyProviderError as error:
                _log.warning("encryption.key %s is refused: %s", name, error)
                raise InvalidConfig(
                    "encryption.key: the key provider has no such key, or refuses access to it"
                ) from None
        if self.of_a_tenant(name, kek):
            raise InvalidConfig("encryption.key: this key belongs to a tenant")


async def open_encryption(
    config: Config, files: Files, cluster_id: str, *, journal_sealed: bool, clock: Clock, tasks: Tasks
) -> Encryption:
    """Open the keys of a data directory that is, was or will be encrypted. Raises StartFailed.

    `files` rejects files that other users can read. `journal_sealed` says whether the journal is encrypted.
    """
    settings = config.storage.encryption
    settings = settings.model_copy(update={"key_directory": settings.key_directory_of(config.data_dir)})
    data_dir = str(config.data_dir)
    await asyncio.to_thread(require_untried_login, settings, clock.now_ms())
    try:
        provider = await asyncio.to_thread(load_provider, settings, config.data_dir)
    except UnknownExtension as error:
        hint = "install the extra, or name an installed key provider"
        raise error.as_start_failure("storage.encryption.key_source", hint) from None
    except KeyProviderError as error:
        failure = key_provider_failure(settings, error)
        await asyncio.to_thread(mark_refused_factory, settings, error, failure)
        raise failure from None
    provider.use_for(config.node.id, runs_alone=config.cluster is None)
    if provider.keyring is None and not OutgoingWork(config).allows(Work.KEY_CHANGES):
        # Only a keyring is the node's own. The keys at a service are production's.
        provider.refusal = refusal_of(Work.KEY_CHANGES).message
    opened: OpenedKeys | None = None
    try:
        opened = await _open_with_retries(
            lambda: open_keys(files, data_dir, settings, provider, cluster_id, journal_sealed),
            settings,
            clock,
        )
        secrets = Secrets(files, data_dir, os.urandom, opened.store, opened.metadata_key.secrets_key())
        traces = partial(scan_topics, OsFiles(), f"{data_dir}/{PARTITIONS_NAME}")
        topic_keys = _topic_keys(settings, opened, cluster_id, traces, clock, tasks)
        await topic_keys.open()
        marked = await asyncio.to_thread(encrypt_plain_secrets, opened.store, secrets)
    except KeyProviderError as error:
        if opened is not None:
            opened.store.close()
        failure = key_provider_failure(settings, error)
        await asyncio.to_thread(mark_refused_logins, settings, provider, failure)
        provider.close()
        raise failure from None
    await asyncio.to_thread(clear_refused_logins, settings)
    _log.info("keys: provider %s, metadata key under %s", provider.name, opened.metadata_key.kek_id)
    copies = StoreCopies(config.storage.remote)
    return Encryption(settings, opened, secrets, topic_keys, files, journal_was_sealed=marked, copies=copies)


def open_keys(
    files: Files,
    data_dir: str,
    settings: EncryptionConfig,
    provider: MeteredProvider,
    cluster_id: str,
    journal_sealed: bool,
    may_make_keyring: bool = True,
) -> OpenedKeys:
    """Opens the keyring, the key store and the metadata key, or creates all of them if none exists yet.

    It blocks. Raises KeyProviderError, and then leaves nothing half open.
    """
    bootstrap = f"{data_dir}/{BOOTSTRAP_NAME}"
    with disk_failures(bootstrap):
        made = not files.exists(bootstrap)
    if made and journal_sealed:
        raise KeyFileRefused(
            f"{bootstrap}: the key file is missing, and the metadata is encrypted with the key in it"
        )
    if may_make_keyring and needs_new_keyring(files, settings, first_keys=made):
        create_keyring(settings)
    if journal_sealed:
        require_secrets(files, str(settings.key_directory))
    # The store is created first, because a data directory with a bootstrap file must find its store.
    store = open_key_store(files, str(settings.key_directory), cluster_id, may_create=made)
    try:
        if made and store.read_secret(JOURNAL_MARK) is not None:
            raise KeyFileRefused(
                f"{bootstrap}: the key file is missing, although the key store {store.path} was used with it"
            )
        metadata_key = MetadataKey.load_or_create(files, bootstrap, provider, cluster_id, os.urandom)
    except KeyMismatch as error:
        store.close()
        raise KeyMismatch(f"{bootstrap}: {error}") from None
    except BaseException:
        store.close()
        raise
    return OpenedKeys(provider, store, metadata_key, made)


def needs_new_keyring(files: Files, settings: EncryptionConfig, *, first_keys: bool) -> bool:
    """Whether the start creates the keyring: for the first keys, or at the beginning of a move to it.

    At any other time a missing keyring has wrapped keys, and must not be replaced. Raises KeyProviderError.
    """
    if settings.key_source != "file":
        return False
    assert settings.key_directory is not None
    path, store = str(keyring_path(settings, settings.key_directory)), str(settings.key_directory)
    with disk_failures(path):
        if files.exists(path):
            return False
        if not files.exists(f"{store}/{STATE_NAME}"):
            return first_keys
    if settings.previous is None:
        return False
    left = last_former_provider(read_former_keks(files, store))
    return left is None or left.provider != provider_location(settings.previous)


def _topic_keys(
    settings: EncryptionConfig,
    opened: OpenedKeys,
    cluster_id: str,
    traces: TracesOf,
    clock: Clock,
    tasks: Tasks,
) -> TopicKeys:
    return TopicKeys(
        store=opened.store,
        provider=opened.provider,
        metadata_key=opened.metadata_key,
        context=KeyContext(cluster_id),
        settings=KeySettings(settings.algorithm, settings.data_keys_max, settings.data_key_lifetime_secs),
        threads=LoopThreads(asyncio.get_running_loop()),
        tasks=tasks,
        clock=clock,
        entropy=os.urandom,
        traces_of=traces,
    )


def encrypt_plain_secrets(store: KeyStore, secrets: Secrets) -> bool:
    """Encrypt the secrets stored while encryption was off.

    Returns whether the metadata was encrypted before.
    """
    for name in PLAIN_FILES:
        secrets.load(name)
    return store.read_secret(JOURNAL_MARK) is not None


async def _open_with_retries(
    attempt: Callable[[], OpenedKeys], settings: EncryptionConfig, clock: Clock
) -> OpenedKeys:
    """Calls the key provider on a thread, and retries until the call succeeds or is refused, or the
    configured deadline passes.
    """
    began = clock.monotonic()
    deadline = began + settings.provider_timeout_secs
    gone_until = began if settings.key_source == "file" else began + GONE_SECONDS
    delay = RETRY_SECONDS_MIN
    while True:
        try:
            return await asyncio.to_thread(attempt)
        except (ProviderUnavailable, KeyGone) as error:
            left = (gone_until if isinstance(error, KeyGone) else deadline) - clock.monotonic()
            if left <= 0:
                raise
            _log.warning("no keys yet, trying again for %.0f s: %s", left, error)
        share = os.urandom(1)[0] / 256
        await asyncio.sleep(min(delay * (1 - share / 2), left))
        delay = min(delay * 2, RETRY_SECONDS_MAX)


def key_provider_failure(settings: EncryptionConfig, error: KeyProviderError) -> StartFailed:
    """Returns the error that ends a start which cannot get its encryption keys."""
    source = settings.key_source
    if isinstance(error, ProviderUnavailable):
        seconds = f"{settings.provider_timeout_secs:g}"
        return StartFailed(
            f"the key provider {source} gave no keys within {seconds} s: {error}",
            "the data is untouched: start the broker again once the provider answers",
            ExitCode.KEYS,
        )
    if isinstance(error, KeyFileRefused):
        hint = f"restore the file named from its own backup; nothing was changed. {OLD_KEYS_WARNING}"
    elif isinstance(error, KeyGone):
        hint = (
            "restore what is named: without it the data cannot be read; nothing was changed."
            f" {OLD_KEYS_WARNING}. If the key was destroyed on purpose, restore only {BOOTSTRAP_NAME}"
        )
    elif isinstance(error, KeyMismatch):
        hint = "these are other keys or another passphrase than the data needs: restore the right ones"
    else:
        hint = "check storage.encryption and what the provider allows this broker"
    return StartFailed(f"the key provider {source}: {error}", hint, ExitCode.KEYS)
