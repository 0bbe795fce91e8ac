"""Opening the keys of a data directory: made once, found again, refused by name, waited for."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from rivven.app.keys import encryption
from rivven.app.keys.encryption import Encryption
from rivven.app.storage import METADATA_JOURNAL, Storage
from rivven.clock import SystemClock
from rivven.config.models import Config
from rivven.config.storage import EncryptionConfig
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.errors import InvalidConfig
from rivven.keys import loader
from rivven.keys.keyring_file import KeyringFile, open_keyring
from rivven.keys.secrets import AUDIT_SIGNING, TOKEN_HASH
from rivven.machine.state_machine import JournalRecord
from rivven.telemetry import Metrics
from rivven.workers.pool import WorkerPool
from rivven_keys.logins import LOGINS, PAUSE_SECONDS
from rivven_keys.provider import KeyRefused, ProviderUnavailable, WrappedKey
from tests.shipped.transit import ROLE, TransitServer


class Home:
    """A data directory that is opened and closed as by one broker after another."""

    def __init__(self, directory: Path) -> None:
        self.data = directory / "data"
        self.keys = directory / "data-keys"
        self.tasks = Tasks()
        self.storage: Storage | None = None
        self.settings: dict[str, Any] = {"enabled": True}

    def config(self) -> Config:
        listener = {"name": "one", "bind": "127.0.0.1:0", "protocol": "plaintext"}
        return Config.model_validate(
            {
                "insecure": True,
                "data_dir": str(self.data),
                "listeners": [listener],
                "storage": {"encryption": self.settings},
            }
        )

    async def open(self, **settings: Any) -> Storage:
        self.settings |= settings
        storage = self.storage = Storage(self.config(), SystemClock(), Metrics({}), WorkerPool())
        storage.open()
        await storage.open_keys(self.tasks)
        return storage

    async def encrypted(self, **settings: Any) -> Encryption:
        found = (await self.open(**settings)).encryption
        assert found is not None
        return found

    async def close(self) -> None:
        await self.tasks.cancel_all()
        if self.storage is not None:
            await self.storage.close()
            self.storage = None

    async def write_metadata(self, value: bytes) -> list[bytes | None]:
        """What the journal held, after one more value was added to it."""
        assert self.storage is not None
        journal = self.storage.metadata_journal()
        found = [record.value async for record in journal.load()]
        await self.storage.metadata_opened()
        await journal.append([JournalRecord(b"key", value)])
        await journal.close()
        return found

    async def refused(self, **settings: Any) -> StartFailed:
        with pytest.raises(StartFailed) as caught:
            await self.open(**settings)
        await self.close()
        assert "\n" not in caught.value.reason and len(caught.value.hint) > 20
        return caught.value


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[Home]:
    made = Home(tmp_path)
    yield made
    await made.close()


def files_of(directory: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


async def test_no_keys_are_created_while_encryption_is_off(home: Home) -> None:
    storage = await home.open(enabled=False)
    assert storage.encryption is None and storage.topic_keys is None
    assert not home.keys.exists()
    assert not (home.data / "encryption.key").exists()


async def test_first_start_creates_the_encryption_keys_and_the_next_start_finds_them(home: Home) -> None:
    first = await home.encrypted()
    key = first.metadata_key.journal_key()
    for path in (home.keys, home.keys / "keyring", home.keys / "state", home.data / "encryption.key"):
        assert path.stat().st_mode & 0o077 == 0, path
    await home.close()
    again = await home.encrypted()
    assert again.metadata_key.journal_key() == key


async def test_encrypted_data_is_still_readable_after_encryption_is_switched_off(home: Home) -> None:
    await home.open()
    assert await home.write_metadata(b"marker one") == []
    await home.close()
    await home.open(enabled=False)
    assert await home.write_metadata(b"marker two") == [b"marker one"]
    assert b"marker" not in (home.data / METADATA_JOURNAL).read_bytes()


async def test_enabling_encryption_also_encrypts_existing_metadata_and_secrets(home: Home) -> None:
    storage = await home.open(enabled=False)
    await home.write_metadata(b"marker")
    token = storage.secrets.load_or_create(TOKEN_HASH, lambda: b"t" * 32)
    storage.secrets.load_or_create(AUDIT_SIGNING, lambda: b"signing marker")
    await home.close()
    assert b"marker" in b"".join(files_of(home.data).values())
    storage = await home.open(enabled=True)
    assert await home.write_metadata(b"more") == [b"marker"]
    everything = b"".join([*files_of(home.data).values(), *files_of(home.keys).values()])
    assert b"marker" not in everything and token not in everything
    assert storage.secrets.load(TOKEN_HASH) == token


async def test_plaintext_journal_in_place_of_an_encrypted_one_is_refused(home: Home, tmp_path: Path) -> None:
    other = Home(tmp_path / "attacker")
    other.data.parent.mkdir()
    await other.open(enabled=False)
    await other.write_metadata(b"a user of mine")
    await other.close()
    await home.open()
    await home.write_metadata(b"ours")
    await home.close()
    shutil.copy(other.data / METADATA_JOURNAL, home.data / METADATA_JOURNAL)
    await home.open()
    with pytest.raises(Exception, match="though it was before"):
        await home.write_metadata(b"more")


async def test_substituted_plaintext_journal_is_still_refused_with_encryption_switched_off(
    home: Home,
) -> None:
    await home.open()
    await home.write_metadata(b"ours")
    await home.close()
    for name in ("encryption.key", METADATA_JOURNAL):
        (home.data / name).unlink()
    failure = await home.refused(enabled=False)
    assert failure.exit_code is ExitCode.KEYS
    assert "encryption.key: the key file is missing, and the key store" in failure.reason


async def test_plaintext_journal_is_accepted_if_the_key_store_never_encrypted_a_journal(
    home: Home,
) -> None:
    await home.open()
    await home.close()
    (home.data / "encryption.key").unlink()
    assert (await home.open(enabled=False)).encryption is None


async def test_missing_metadata_journal_is_not_recreated_when_partitions_exist(home: Home) -> None:
    storage = await home.open(enabled=False)
    await home.write_metadata(b"x")
    await home.close()
    (home.data / METADATA_JOURNAL).unlink()
    (home.data / "partitions" / "somebodys").mkdir()
    storage = await home.open()
    with pytest.raises(
        StartFailed, match=r"metadata\.journal: the metadata journal is missing, and there are partitions"
    ):
        storage.metadata_journal()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("lost", "reason"),
    [
        (
            "data/encryption.key",
            r"data/encryption\.key: the key file is missing, and the metadata is encrypted",
        ),
        ("data-keys", r"data-keys: there is no key store|data-keys/keyring: there is no keyring"),
        ("data-keys/keyring", r"data-keys/keyring: there is no keyring"),
        ("data-keys/state", r"data-keys: there is no key store"),
    ],
)
async def test_missing_key_material_is_named_in_the_error_and_not_recreated(
    home: Home, tmp_path: Path, lost: str, reason: str
) -> None:
    await home.open()
    await home.write_metadata(b"x")
    await home.close()
    path, aside = tmp_path / lost, tmp_path / "aside"
    path.rename(aside)
    before = files_of(home.data)
    failure = await home.refused()
    assert failure.exit_code is ExitCode.KEYS
    assert re.search(reason, failure.reason), failure.reason
    assert not path.exists()
    assert files_of(home.data) == before
    aside.rename(path)
    await home.open()
    assert await home.write_metadata(b"y") == [b"x"]


@pytest.mark.medium
@pytest.mark.parametrize(
    "left",
    [
        {"data-keys/keyring"},
        {"data-keys/keyring", "data-keys/keyring.lock", "data-keys/lock"},
        {"data-keys/keyring", "data-keys/state"},
    ],
    ids=["keyring", "no state", "no bootstrap file"],
)
async def test_key_setup_of_a_killed_first_start_is_finished_by_the_next_start(
    home: Home, tmp_path: Path, left: set[str]
) -> None:
    """They are made in this order: keyring, key store, bootstrap file; each is durable before the next."""
    await home.open()
    await home.close()
    for path in [*home.keys.rglob("*"), home.data / "encryption.key"]:
        if path.is_file() and str(path.relative_to(tmp_path)) not in left:
            path.unlink()
    await home.open()
    assert await home.write_metadata(b"x") == []
    await home.close()
    await home.open()
    assert await home.write_metadata(b"y") == [b"x"]


@pytest.mark.parametrize("name", ["data/encryption.key", "data-keys/keyring", "data-keys/state"])
@pytest.mark.parametrize("content", [b"", b"\0" * 100, b"RVKR\0\0old"], ids=["empty", "zeros", "old"])
async def test_invalid_key_file_is_refused_by_name_and_left_unchanged(
    home: Home, tmp_path: Path, name: str, content: bytes
) -> None:
    await home.open()
    await home.close()
    path = tmp_path / name
    path.write_bytes(content)
    failure = await home.refused()
    assert (failure.exit_code, name in failure.reason) == (ExitCode.KEYS, True), failure.reason
    assert path.read_bytes() == content


async def test_wrong_keyring_cannot_open_the_key_store(home: Home, tmp_path: Path) -> None:
    await home.open()
    await home.close()
    other = Home(tmp_path / "other")
    other.data.parent.mkdir()
    await other.open()
    await other.close()
    shutil.copy(other.keys / "keyring", home.keys / "keyring")
    failure = await home.refused()
    assert failure.exit_code is ExitCode.KEYS
    assert "has no key k1" in failure.reason


async def test_a_key_store_of_another_data_directory_is_refused(home: Home, tmp_path: Path) -> None:
    other = Home(tmp_path / "other")
    other.data.parent.mkdir()
    await other.open()
    await other.close()
    shutil.copytree(other.keys, home.keys)
    failure = await home.refused()
    assert "is the key store of cluster" in failure.reason
    assert not (home.data / "encryption.key").exists()


async def test_key_source_that_is_not_installed_is_refused_by_name(home: Home) -> None:
    failure = await home.refused(key_source="nowhere")
    assert failure.exit_code is ExitCode.CONFIG
    assert "storage.encryption.key_source" in failure.reason and "'nowhere'" in failure.reason


class Flaky:
    """A keyring file whose first calls fail as they are told to."""

    previous = None

    def __init__(self, inner: KeyringFile, failures: list[Exception]) -> None:
        self._inner = self.keyring = inner
        self.failures = failures
        self.closed = False

    @property
    def name(self) -> str:
        return self._inner.name

    def use_for(self, node_id: int | None, *, runs_alone: bool) -> None:
        pass  # No key of these tests has {node} in its name.

    def unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:
        if self.failures:
            raise self.failures.pop(0)
        return self._inner.unwrap(wrapped, context)

    def close(self) -> None:
        self.closed = True
        self._inner.close()


@pytest.fixture
def flaky(monkeypatch: pytest.MonkeyPatch) -> Callable[[list[Exception]], list[Flaky]]:
    """Let the next starts get a provider that fails so."""

    def arrange(failures: list[Exception]) -> list[Flaky]:
        made: list[Flaky] = []

        def load(config: EncryptionConfig, data_dir: Path) -> Flaky:
            made.append(Flaky(open_keyring(config), failures))
            return made[-1]

        monkeypatch.setattr(encryption, "load_provider", load)
        monkeypatch.setattr(encryption, "RETRY_SECONDS_MIN", 0.001)
        return made

    return arrange


async def test_unreachable_key_provider_is_retried_at_start(
    home: Home, flaky: Callable[[list[Exception]], list[Flaky]]
) -> None:
    await home.open()
    await home.write_metadata(b"x")
    await home.close()
    failures: list[Exception] = [ProviderUnavailable("no route")] * 5
    flaky(failures)
    await home.open()
    assert failures == []
    assert await home.write_metadata(b"y") == [b"x"]


async def test_start_fails_with_one_line_when_the_key_provider_deadline_passes(
    home: Home, flaky: Callable[[list[Exception]], list[Flaky]]
) -> None:
    await home.open()
    await home.close()
    made = flaky([ProviderUnavailable("no route to the KMS")] * 100_000)
    failure = await home.refused(provider_timeout_secs=0.05)
    assert failure.exit_code is ExitCode.KEYS
    assert failure.reason == "the key provider file gave no keys within 0.05 s: no route to the KMS"
    assert made[0].closed


async def test_key_provider_refusal_is_not_retried_at_start(
    home: Home, flaky: Callable[[list[Exception]], list[Flaky]]
) -> None:
    await home.open()
    await home.close()
    failures: list[Exception] = [KeyRefused("access denied"), KeyRefused("access denied")]
    flaky(failures)
    failure = await home.refused()
    assert (failure.exit_code, len(failures)) == (ExitCode.KEYS, 1)
    assert failure.reason == "the key provider file: access denied"


async def test_start_can_be_cancelled_while_it_waits_for_the_key_provider(
    home: Home, flaky: Callable[[list[Exception]], list[Flaky]]
) -> None:
    await home.open()
    await home.close()
    flaky([ProviderUnavailable("no route")] * 100_000)
    start = asyncio.ensure_future(home.open())
    await asyncio.sleep(0.05)
    start.cancel()
    with pytest.raises(asyncio.CancelledError):
        await start
    await home.close()


async def test_keys_of_removed_topics_are_destroyed_and_those_of_unknown_topics_kept(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    keys = await home.encrypted()
    kept, removed, unknown = uuid4(), uuid4(), uuid4()
    await keys.topic_keys.prepare({kept: "", removed: "", unknown: ""})
    await keys.destroy_removed_keys({removed}, [kept])
    assert {item.topic_id for item in keys.topic_keys.wrapped()} == {kept, unknown}
    assert str(unknown) in caplog.text and str(kept) not in caplog.text


async def test_topic_specific_key_is_looked_up_at_the_key_provider(home: Home) -> None:
    keys = await home.encrypted()
    with pytest.raises(InvalidConfig, match="has no such key"):
        await keys.key_names.check("theirs")
    keys.provider.rotate("theirs")
    await keys.key_names.check("theirs")
    (home.keys / "keyring").rename(home.keys / "aside")
    with pytest.raises(InvalidConfig):
        await keys.key_names.check("theirs")


class PackagedProvider:
    name = "packaged"

    def __init__(self):
        self.failures = {}

    def call(self, step):
        if step in self.failures:
            raise self.failures.pop(step)

    def create(self, section):
        self.call("create")
        return self

    def current_id(self, key):
        return "one"

    def wrap(self, key, plain, context):
        return WrappedKey(self.name, "one", bytes(plain)[::-1])

    def unwrap(self, wrapped, context):
        self.call("unwrap")
        return wrapped.blob[::-1]

    def close(self):
        pass


@pytest.fixture
async def provider(home, monkeypatch):
    made = PackagedProvider()
    monkeypatch.setattr(loader, "load_factory", lambda *_: made.create)
    await home.open(key_source=made.name)
    await home.close()
    return made


def let_the_pause_pass(home):
    refused_at = SystemClock().now_ms() / 1000 - PAUSE_SECONDS - 1
    os.utime(home.keys / "login-refused", (refused_at, refused_at))


@pytest.mark.parametrize("step", ["create", "unwrap"])
async def test_provider_from_a_package_is_tried_once_after_each_pause(home, provider, step):
    for _ in range(2):
        provider.failures[step] = KeyRefused("the key is disabled")
        assert "disabled" in (await home.refused()).reason
        held = await home.refused()
        assert "earlier start" in held.reason and "20 minutes" in held.hint
        let_the_pause_pass(home)
    await home.encrypted()
    assert not (home.keys / "login-refused").exists()


@pytest.mark.parametrize("outage", [ProviderUnavailable("no route"), ConnectionError()])
async def test_outage_while_a_provider_is_created_does_not_delay_the_next_start(home, provider, outage):
    provider.failures["create"] = outage
    await home.refused()
    assert (await home.open()).encryption is not None


@pytest.mark.medium
async def test_refused_secret_id_is_sent_once_after_each_pause(home, monkeypatch):
    monkeypatch.setenv("TEST_SECRET_ID", "an expired secret id")
    auth = {"method": "approle", "role_id": ROLE[0], "secret_id": "env:TEST_SECRET_ID"}
    with TransitServer() as server:
        await home.refused(key_source="vault", vault={"address": server.url, "auth": auth})
        for logins in (1, 2):
            monkeypatch.setattr(LOGINS, "_results", {})  # Each start is a new process.
            assert "earlier start" in (await home.refused()).reason
            assert len(server.asked("/login")) == logins
            let_the_pause_pass(home)
            assert "earlier start" not in (await home.refused()).reason
