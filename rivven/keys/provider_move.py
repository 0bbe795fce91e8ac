"""Moves a node's keys to another key provider, while it serves. No segment changes.

The operator names the new provider in the configuration, and the old one under `previous`. The node takes
both over at its next start, or at `rivven keys move`, which then rewraps every key.

| step     | what is true after it                                                                  |
|----------|----------------------------------------------------------------------------------------|
| checked  | the new provider wraps and unwraps under every key name, and no other node uses its KEKs |
| recorded | the key store names the old provider's KEKs as out of reach (`keys.former_keks`)       |
| adopted  | new keys are wrapped by the new provider, and the old one only unwraps                 |
| moved    | every key file opens with the new provider alone                                       |

Why a crash is safe at every step
---------------------------------
- Nothing changes until the configuration file names both providers, so a start finds each key at one of them.
- A key file is replaced as a whole, and only by a key that the new provider has just unwrapped.
- Nothing is destroyed at the old provider, and every step can be repeated.

The keys come from memory, so a move also works when the old provider is gone for good.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from uuid import UUID

from rivven.audit.events import FAILURE, INTENT, SUCCESS, AuditEvent, Fact
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.bucket_key_holders import RemoteKeys
from rivven.cluster.metadata.replica_history import KEY_SETTING
from rivven.cluster.metadata.service import MetadataService
from rivven.config.errors import ConfigError
from rivven.config.models import Config
from rivven.config.storage import EncryptionConfig, provider_location
from rivven.core.plugin_lookup import UnknownExtension
from rivven.errors import RivvenError, StorageFailed
from rivven.keys.former_keks import last_former_provider
from rivven.keys.keks import Keks
from rivven.keys.key_store_backup import StoreCopies
from rivven.keys.keyring_file import create_keyring_if_missing, keyring_path
from rivven.keys.loader import load_provider
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.operations import KeyOperationRefused, Moved
from rivven.keys.topic_keys import TopicKeys
from rivven_keys.keyring import is_key_name
from rivven_keys.provider import KeyContext, KeyGone, KeyProviderError, KeyRefused, WrappedKey

ClaimKeks = Callable[[Iterable[WrappedKey], bool], Awaitable[None]]
"""Claims the KEKs of these keys for this node, or with True only checks that no other node has them."""

_log = logging.getLogger("rivven.keys")


class ProviderMove:
    """Moves this node to the provider that its configuration names. Use it only on the event loop."""

    def __init__(
        self,
        *,
        running: Config,
        read_config: Callable[[], Awaitable[Config]],
        keks: Keks,
        topic_keys: TopicKeys,
        metadata: MetadataService,
        copies: StoreCopies,
        trail: AuditTrail,
    ) -> None:
        self._data_dir = running.data_dir
        self._key_directory = running.storage.encryption.key_directory_of(running.data_dir)
        self._read_config = read_config
        self._keks = keks
        self._provider = keks.provider
        self._topic_keys = topic_keys
        self._metadata = metadata
        self._copies = copies
        self._trail = trail

    async def start(self) -> None:
        """Takes the first steps if the node has started with two providers. Raises KeyProviderError."""
        if (previous := self._provider.previous) is None:
            await self._keks.record_cancelled_move()
            return
        await self._keks.record_move(self._provider)
        if self._provider.name == "file":
            with suppress(KeyProviderError):  # The node serves without the new keyring, and `move` says why.
                await asyncio.to_thread(_create_names, self._provider, self._names())
        _log.warning(
            "%s is the previous key provider: run `rivven keys move`, and then remove"
            " storage.encryption.previous",
            previous.location,
        )

    async def move(self, claim: ClaimKeks | None, *, dry_run: bool) -> Moved:
        """Takes all steps, or with `dry_run` only the first. Raises RivvenError."""
        settings = await self._settings()
        if settings.previous is None:
            if self._provider.previous is None:
                return Moved(self._metadata.node_id, self._provider.location)
            # The operator may have removed `previous` too early. Moving the keys is what mends that.
            return (
                self._result(self._provider) if dry_run else await self._move_with_audit(self._provider, None)
            )
        try:
            wanted = await asyncio.to_thread(load_provider, settings, self._data_dir, read_only=dry_run)
        except UnknownExtension as error:
            raise KeyOperationRefused(str(error)) from None
        wanted.use_for(self._provider.node_id, runs_alone=self._provider.runs_alone)
        try:
            test_keys = await asyncio.to_thread(self._check, wanted, settings, self._names(), dry_run)
            self._check_tenant_keks_differ(test_keys)
            if claim is not None:
                await claim(test_keys.values(), dry_run)
            return self._result(wanted) if dry_run else await self._move_with_audit(wanted, wanted)
        finally:
            await asyncio.to_thread(wanted.close)

    async def _settings(self) -> EncryptionConfig:
        """Reads `storage.encryption` anew, and checks that a start with it would find the present keys."""
        try:
            config = await self._read_config()
        except ConfigError as error:
            raise KeyOperationRefused(f"the configuration is not valid: {error.problems[0]}") from None
        settings = config.storage.encryption
        if settings.key_directory_of(config.data_dir) != self._key_directory:
            raise KeyOperationRefused(
                f"the configuration names another key store than {self._key_directory}: change one thing at"
                " a time"
            )
        named = [provider_location(each) for each in (settings, settings.previous) if each is not None]
        if self._provider.location not in named:
            raise KeyOperationRefused(
                f"the broker runs with {self._provider.location}, but its configuration names"
                f" {' and '.join(named)}: put the old settings under storage.encryption.previous, unchanged"
            )
        return settings.model_copy(update={"key_directory": self._key_directory})

    def _names(self) -> list[str]:
        """The key names that this node has used, or would use for an existing topic or tenant."""
        image = self._metadata.image
        of_topics = (topic.configs.get(KEY_SETTING, "") for topic in image.topics_by_id.values())
        return sorted({*self._keks.names(), *of_topics, *self._tenants_names()})

    def _tenants_names(self) -> set[str]:
        tenants = self._metadata.image.realms.tenants.values()
        return {tenant.key for tenant in tenants if tenant.key and tenant.state != "erasing"}

    def _check(
        self, wanted: MeteredProvider, settings: EncryptionConfig, names: list[str], dry_run: bool
    ) -> dict[str, WrappedKey]:
        """Wraps and unwraps a key as a test under each name. A keyring gets what it lacks. It blocks."""
        if wanted.name == "file":
            for name in names:
                if not is_key_name(wanted.named(name)):
                    raise KeyRefused(
                        _unusable_key_message(wanted, name, "a keyring allows only A-Z a-z 0-9 . _ -")
                    )
            if dry_run:
                if os.path.exists(keyring_path(settings, self._key_directory)):
                    self._check_provider_differs(wanted)  # This also needs the right passphrase.
                return {}
            create_keyring_if_missing(settings)
            _create_names(wanted, names)
        context = KeyContext(self._metadata.image.cluster_id).topic(UUID(int=0))
        test_keys = {}
        for name in names:
            try:
                test_keys[name] = wanted.wrap(name, os.urandom(32), context)
            except (KeyGone, KeyRefused) as error:
                raise KeyRefused(_unusable_key_message(wanted, name, str(error))) from None
        self._check_provider_differs(wanted)
        return test_keys

    def _check_provider_differs(self, wanted: MeteredProvider) -> None:
        """Refuses the old key under another path or address, as the operator will destroy the old one."""
        previous, plain = wanted.previous, os.urandom(32)
        assert previous is not None
        context = KeyContext(self._metadata.image.cluster_id).topic(UUID(int=0))
        test_key = wanted.wrap("", plain, context)
        try:
            is_same = previous.opens(test_key, plain, context) and previous.current_id("") == test_key.key_id
        except KeyProviderError:
            return  # The previous provider may be gone for good.
        if is_same:
            raise KeyRefused(
                f"{wanted.location} has the same key as {previous.location}, so nothing would be moved"
            )

    def _check_tenant_keks_differ(self, test_keys: dict[str, WrappedKey]) -> None:
        """Erasing a tenant destroys its KEKs, and revoking them must lock out nobody else."""
        for name in sorted(self._tenants_names() & test_keys.keys()):
            for other, test_key in test_keys.items():
                if other != name and test_key.key_id == test_keys[name].key_id:
                    raise KeyOperationRefused(
                        f"a tenant's key {name} and the key {other or '(default)'} would both be"
                        f" {test_key.key_id}: correct storage.encryption.key_names"
                    )

    async def _move_with_audit(self, target: MeteredProvider, to_adopt: MeteredProvider | None) -> Moved:
        assert target.previous is not None
        details: dict[str, Fact] = {
            "operation": "move",
            "from": target.previous.location,
            "to": target.location,
        }
        event = partial(AuditEvent, "key_change", "move", "keys", details=details)
        await self._trail.intent(event(INTENT))
        try:
            moved = await self._move(target.previous, to_adopt)
        except RivvenError as error:
            self._trail.event(event(FAILURE, reason=str(error)))
            raise
        await self._trail.result(event(SUCCESS))
        return moved

    async def _move(self, previous: MeteredProvider, to_adopt: MeteredProvider | None) -> Moved:
        await self._keks.record_move(to_adopt or self._provider)
        if to_adopt is not None:
            if to_adopt.location != self._provider.location:
                self._topic_keys.allow_keks()
            self._provider.adopt(to_adopt)
        report = await self._keks.rewrap_all()
        if report.failed:
            raise StorageFailed(
                f"{report.moved} keys were moved, and the others still need {previous.location}:"
                f" {report.failed[0]}"
            )
        _log.warning("all keys open with %s now, without %s", self._provider.location, previous.location)
        unfinished = await self._keks.unfinished_erasures()
        record = last_former_provider(await self._keks.former())
        assert record is not None
        return self._result(
            self._provider,
            moved=report.moved,
            unchanged=report.unchanged,
            bucket_problem=await self._copies.renewal_problem(),
            erasures=tuple(sorted(record.erasures & unfinished)),
        )

    def _result(
        self,
        target: MeteredProvider,
        moved: int = 0,
        unchanged: int = 0,
        bucket_problem: str = "",
        erasures: tuple[str, ...] = (),
    ) -> Moved:
        assert target.previous is not None
        bucket = self._copies.remote if self._copies.backs_up else None
        return Moved(
            node=self._metadata.node_id,
            provider=target.location,
            previous=target.previous.location,
            moved=moved,
            unchanged=unchanged,
            bucket="" if bucket is None else bucket.location,
            bucket_problem=bucket_problem,
            former_nodes=bool(self._metadata.image.of(RemoteKeys).former_keks),
            erasures=erasures,
        )


def _create_names(keyring: MeteredProvider, names: Iterable[str]) -> None:
    for name in names:
        try:
            keyring.current_id(name)
        except KeyGone:
            keyring.rotate(name)


def _unusable_key_message(provider: MeteredProvider, name: str, why: str) -> str:
    if not name:
        return f"{provider.location} cannot be used: {why}"
    return (
        f"the key {name} cannot be used at the new provider: {why}; make it there, or say in"
        " storage.encryption.key_names what it is called"
    )
