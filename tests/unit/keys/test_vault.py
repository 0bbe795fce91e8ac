"""The provider `vault`: the conformance suite over a scripted transit server, and all its answers."""

from __future__ import annotations

import socket
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from rivven.config.storage import EncryptionConfig, VaultConfig
from rivven.keys.vault import open_vault
from rivven.testing.canary import leaks
from rivven_keys.provider import (
    KeyGone,
    KeyMismatch,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
)
from rivven_keys.vault import VaultProvider
from tests.conformance.key_providers import CONTEXT, PLAIN, Conformance, Subject
from tests.shipped.transit import DENIED, ROOT_TOKEN, Key, TransitServer
from tests.unit.keys.clock import HandClock

pytestmark = pytest.mark.medium


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[TransitServer]:
    monkeypatch.setenv("TEST_TOKEN", ROOT_TOKEN)
    with TransitServer() as server:
        yield server


def config(url: str, **fields: object) -> VaultConfig:
    known: dict[str, object] = {"address": url, "auth": {"token": "env:TEST_TOKEN"}}
    return VaultConfig.model_validate(known | fields)


@pytest.fixture
def provider(server: TransitServer) -> Iterator[VaultProvider]:
    made = VaultProvider(config(server.url))
    yield made
    made.close()


@contextmanager
def away(server: TransitServer) -> Iterator[None]:
    server.stop()
    try:
        yield
    finally:
        server.start()


class TestScripted(Conformance):
    @pytest.fixture
    def subject(self, server: TransitServer, provider: VaultProvider) -> Subject:
        return Subject(provider, lambda: away(server), "rivven:v77", (ROOT_TOKEN,))


@pytest.mark.parametrize(
    ("status", "errors", "kind"),
    [
        (400, ["cipher: message authentication failed"], KeyMismatch),
        (400, ["invalid ciphertext: no prefix"], KeyMismatch),
        (400, ["encryption key not found"], KeyGone),
        (400, ["invalid ciphertext: version is too new"], KeyGone),
        (403, ["permission denied"], KeyRefused),
        (404, ['no handler for route "transit/decrypt/rivven"'], KeyRefused),
        (405, ["unsupported operation"], ProviderUnavailable),
        (412, ["required index state not present"], ProviderUnavailable),
        (429, ["request path rate limit quota exceeded"], ProviderUnavailable),
        (472, ["disaster recovery secondary"], ProviderUnavailable),
        (500, ["internal error"], ProviderUnavailable),
        (501, [], ProviderUnavailable),
        (502, [], ProviderUnavailable),
        (503, ["Vault is sealed"], ProviderUnavailable),
    ],
)
def test_vault_errors_are_classified_without_repeating_the_servers_message(
    server: TransitServer,
    provider: VaultProvider,
    status: int,
    errors: list[str],
    kind: type[KeyProviderError],
) -> None:
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    said = [*errors, f"you sent {PLAIN!r}"]
    server.fault("/transit/decrypt/", status, {"errors": said})
    with pytest.raises(KeyProviderError) as caught:
        provider.unwrap(wrapped, CONTEXT)
    assert isinstance(caught.value, kind), repr(caught.value)
    texts = {"error": f"{caught.value} {caught.value!r} {caught.value.__cause__!r}"}
    assert not leaks([PLAIN, ROOT_TOKEN], texts)


def test_sealed_vault_server_is_reported_as_sealed(server: TransitServer, provider: VaultProvider) -> None:
    server.fault("/transit/", 503, {"errors": ["Vault is sealed"]})
    with pytest.raises(ProviderUnavailable, match="the Vault server is sealed"):
        provider.current_id("")


@pytest.mark.parametrize(
    "fault",
    [
        {"close": True},
        {"status": 200, "payload": b"<html>not JSON"},
        {"status": 200, "payload": {"data": {}}},
        {"status": 200, "payload": {"data": {"ciphertext": "x", "plaintext": "%%", "type": "aes256-gcm96"}}},
        {"status": 204},
    ],
)
def test_malformed_vault_answer_is_rejected(
    server: TransitServer, provider: VaultProvider, fault: dict[str, object]
) -> None:
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    for path, call in (
        ("/encrypt/", lambda: provider.wrap("", PLAIN, CONTEXT)),
        ("/decrypt/", lambda: provider.unwrap(wrapped, CONTEXT)),
        ("/keys/", lambda: provider.current_id("")),
    ):
        made = server.fault(path, **fault)  # type: ignore[arg-type]
        with pytest.raises((ProviderUnavailable, KeyRefused)):
            call()
        server.faults.remove(made)
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN


def test_vault_provider_does_not_follow_a_redirect(server: TransitServer, provider: VaultProvider) -> None:
    with TransitServer() as other:
        server.fault("/transit/", 307, headers={"Location": f"{other.url}/v1/transit/keys/rivven"})
        with pytest.raises(ProviderUnavailable, match="answered 307"):
            provider.current_id("")
        assert not other.requests, "the token goes nowhere else"


def test_vault_provider_reconnects_when_a_kept_connection_was_closed(
    server: TransitServer, provider: VaultProvider
) -> None:
    provider.current_id("")
    with away(server):
        pass
    assert provider.unwrap(provider.wrap("", PLAIN, CONTEXT), CONTEXT) == PLAIN


# -- names ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["../../sys/seal", "a/b", "a?x", "-a", "a-", "", "ä", "a" * 300, "a\n"])
def test_vault_key_name_that_is_a_path_never_reaches_the_server(
    server: TransitServer, provider: VaultProvider, name: str
) -> None:
    if not name:
        provider = VaultProvider(config(server.url, key="/"))
    for call in (lambda: provider.wrap(name, PLAIN, CONTEXT), lambda: provider.rotate(name)):
        with pytest.raises(KeyGone, match="letters, digits"):
            call()
    with pytest.raises(KeyGone, match="NAME:vVERSION"):
        provider.destroy(f"{name}:v1" if name else "rivven:v0")
    assert not server.requests


def test_mistyped_vault_key_name_creates_no_key(server: TransitServer, provider: VaultProvider) -> None:
    with pytest.raises(KeyGone, match="no key rivvne"):
        provider.wrap("rivvne", PLAIN, CONTEXT)
    assert set(server.keys) == {"rivven"} and not server.asked("/encrypt/")
    provider.wrap("", PLAIN, CONTEXT)
    provider.wrap("", PLAIN, CONTEXT)
    assert len(server.asked("/keys/rivven")) == 1, "looked for once only"


@pytest.mark.parametrize("key", [Key(kind="rsa-2048"), Key(derived=True)])
def test_vault_key_that_binds_no_associated_data_is_refused(
    server: TransitServer, provider: VaultProvider, key: Key
) -> None:
    server.keys["rivven"] = key
    with pytest.raises(KeyRefused, match="binds no associated data"):
        provider.wrap("", PLAIN, CONTEXT)
    assert not server.asked("/encrypt/")


def test_vault_provider_uses_a_topics_own_key_by_name(server: TransitServer, provider: VaultProvider) -> None:
    server.keys["payments"] = Key()
    wrapped = provider.wrap("payments", PLAIN, CONTEXT)
    assert wrapped.key_id == "payments:v1" == provider.current_id("payments")
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN
    assert provider.rotate("payments") == "payments:v2" and provider.current_id("") == "rivven:v1"


def test_vault_provider_uses_the_configured_mount_and_namespace(server: TransitServer) -> None:
    server.namespace = "team-a"
    with pytest.raises(KeyRefused, match="nothing mounted at this path"):
        VaultProvider(config(server.url)).current_id("")
    made = VaultProvider(config(server.url, namespace="team-a", mount="/transit/"))
    assert made.current_id("") == "rivven:v1"
    made.close()
    with pytest.raises(KeyRefused, match="nothing mounted at this path"):
        VaultProvider(config(server.url, namespace="team-a", mount="elsewhere")).current_id("")


# -- versions ------------------------------------------------------------------------------------------------


def test_vault_key_version_barred_from_decrypting_is_refused_and_a_trimmed_one_is_gone(
    server: TransitServer, provider: VaultProvider
) -> None:
    old = provider.wrap("", PLAIN, CONTEXT)
    provider.rotate("")
    server.keys["rivven"].min_decryption = 2
    with pytest.raises(KeyRefused, match="min_decryption_version"):
        provider.unwrap(old, CONTEXT)
    assert [item.state for item in provider.describe("")] == ["disabled", "enabled"]
    assert provider.destroy(old.key_id).complete
    with pytest.raises(KeyGone, match="version 1 of rivven was destroyed"):
        provider.unwrap(old, CONTEXT)
    assert [item.state for item in provider.describe("")] == ["destroyed", "enabled"]


def test_vault_key_versions_are_destroyed_oldest_first(
    server: TransitServer, provider: VaultProvider
) -> None:
    wrapped = [provider.wrap("", PLAIN, CONTEXT)]
    for _ in range(2):
        provider.rotate("")
        wrapped.append(provider.wrap("", PLAIN, CONTEXT))
    with pytest.raises(KeyRefused, match="before version 1"):
        provider.destroy("rivven:v2")
    assert all(provider.unwrap(item, CONTEXT) == PLAIN for item in wrapped), "nothing was touched"
    for version in (1, 2):
        assert provider.destroy(f"rivven:v{version}").complete
    with pytest.raises(KeyRefused, match="current"):
        provider.destroy("rivven:v3")
    assert set(server.keys["rivven"].versions) == {3}
    assert provider.unwrap(wrapped[2], CONTEXT) == PLAIN


@pytest.mark.parametrize("step", ["/config", "/trim"])
def test_vault_key_version_that_may_not_be_trimmed_is_not_reported_destroyed(
    server: TransitServer, provider: VaultProvider, step: str
) -> None:
    old = provider.wrap("", PLAIN, CONTEXT)
    provider.rotate("")
    denial = server.fault(f"/keys/rivven{step}", DENIED[0], DENIED[1])
    with pytest.raises(KeyRefused, match="permission denied"):
        provider.destroy(old.key_id)
    assert provider.describe("")[0].state != "destroyed"
    server.faults.remove(denial)
    assert provider.destroy(old.key_id).complete


def test_vault_key_version_that_still_exists_after_a_confirmed_trim_is_not_reported_destroyed(
    server: TransitServer, provider: VaultProvider
) -> None:
    provider._settling._patience_s = 0.2  # A short `timeout_secs` would limit each request too.
    provider.rotate("")
    server.fault("/trim", 204)
    with pytest.raises(KeyRefused, match="still there"):
        provider.destroy("rivven:v1")


@pytest.mark.parametrize("body", [b"404 page not found", b"", {}, {"message": "no Route matched"}])
def test_404_that_is_not_vaults_answer_for_a_missing_key_is_an_outage(
    server: TransitServer, provider: VaultProvider, body: object
) -> None:
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    server.fault("/", 404, body)
    for ask in (provider.destroy, provider.state, lambda _: provider.unwrap(wrapped, CONTEXT)):
        with pytest.raises(ProviderUnavailable, match="404"):
            ask(wrapped.key_id)


def test_vault_lists_every_living_version_but_only_recent_destroyed_ones(
    server: TransitServer, provider: VaultProvider
) -> None:
    server.keys["rivven"] = Key(latest=1_500, min_available=100)
    assert provider.describe("")[0].key_id == "rivven:v100"
    server.keys["rivven"].min_available = 1_500
    assert len(provider.describe("")) == 1_000


def test_vault_is_called_through_a_proxy_only_with_tls(
    server: TransitServer, provider: VaultProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        proxy.setblocking(False)
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.delenv("NO_PROXY", raising=False)
        assert provider.current_id("") == "rivven:v1"
        with pytest.raises(BlockingIOError):
            proxy.accept()

        secure = VaultProvider(config(server.url.replace("http:", "https:"), timeout_secs=1))
        with closing(secure), pytest.raises(ProviderUnavailable):
            secure.current_id("")
        with proxy.accept()[0] as tunnel:
            sent = tunnel.recv(4096)
        assert sent.startswith(b"CONNECT 127.0.0.1:") and ROOT_TOKEN.encode() not in sent


def test_vault_rotation_request_is_sent_only_once(server: TransitServer, provider: VaultProvider) -> None:
    provider._settling._patience_s = 0.2  # A short `timeout_secs` would limit each request too.
    provider.current_id("")
    server.fault("/rotate", close=True)
    with pytest.raises(ProviderUnavailable):
        provider.rotate("")
    assert len(server.asked("/rotate")) == 1
    server.faults.clear()
    server.fault("/rotate", 204)
    with pytest.raises(KeyRefused, match="was not rotated"):
        provider.rotate("")


def test_vault_ciphertext_of_another_key_version_is_a_mismatch(
    server: TransitServer, provider: VaultProvider
) -> None:
    provider.rotate("")
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    asked = len(server.asked("/decrypt/"))
    with pytest.raises(KeyMismatch):
        provider.unwrap(WrappedKey("vault", "rivven:v1", wrapped.blob), CONTEXT)
    assert len(server.asked("/decrypt/")) == asked


def test_creating_the_vault_provider_opens_no_connection(server: TransitServer) -> None:
    section = EncryptionConfig(enabled=True, key_source="vault", vault=config(server.url))
    open_vault(section).close()
    assert not server.requests


# -- servers that ignore, and servers that do not know yet ---------------------------------------------------


def test_vault_that_ignores_associated_data_is_refused_for_wrapping_but_still_unwraps(
    server: TransitServer, provider: VaultProvider, caplog: pytest.LogCaptureFixture
) -> None:
    server.ignores_associated_data = True
    with pytest.raises(KeyRefused, match="ignores associated_data"):
        provider.wrap("", PLAIN, CONTEXT)
    _, answer = server._encrypt(server.keys["rivven"], {"plaintext": b64encode(PLAIN).decode()})
    wrapped = WrappedKey("vault", "rivven:v1", answer["data"]["ciphertext"].encode())
    again = VaultProvider(config(server.url))
    for _ in range(2):
        assert again.unwrap(wrapped, CONTEXT) == PLAIN
    assert caplog.text.count("ignores associated_data") == 1
    with pytest.raises(KeyRefused, match="ignores associated_data"):
        again.wrap("", PLAIN, CONTEXT)
    again.close()


def test_upgraded_vault_still_unwraps_keys_that_it_wrapped_without_associated_data(
    server: TransitServer, provider: VaultProvider, caplog: pytest.LogCaptureFixture
) -> None:
    """It no longer opens that with the context, which it had never seen."""
    server.ignores_associated_data = True
    _, answer = server._encrypt(server.keys["rivven"], {"plaintext": b64encode(PLAIN).decode()})
    old = WrappedKey("vault", "rivven:v1", answer["data"]["ciphertext"].encode())
    with pytest.raises(KeyRefused, match="ignores associated_data"):
        provider.wrap("", PLAIN, CONTEXT)
    server.ignores_associated_data = False
    for _ in range(2):
        assert provider.unwrap(old, CONTEXT) == PLAIN
    assert caplog.text.count("since the server ignored associated_data") == 1
    provider.rotate("")
    new = provider.wrap("", PLAIN, CONTEXT)  # without a restart of the broker
    assert provider.unwrap(new, CONTEXT) == PLAIN
    with pytest.raises(KeyMismatch):
        provider.unwrap(new, {**CONTEXT, "topic": "another"})


def test_lagging_vault_standby_causes_no_second_key_version(server: TransitServer) -> None:
    provider = VaultProvider(config(server.url))
    provider._settling._patience_s = 0.3  # A short `timeout_secs` would limit each request too.
    before = server.keys["rivven"].described()
    server.fault("/rotate", 204)
    server.fault("/keys/rivven", 200, {"data": before})
    with pytest.raises(KeyRefused, match="was not rotated"):
        provider.rotate("")
    server.faults.clear()
    server.keys["rivven"].latest, server.keys["rivven"].versions[2] = 2, bytes(32)  # it was, after all
    assert provider.rotate("") == "rivven:v2"
    assert server.keys["rivven"].latest == 2
    assert provider.rotate("") == "rivven:v3"
    provider.close()


def test_vault_not_found_shortly_after_a_change_is_no_proof_of_destruction(server: TransitServer) -> None:
    """A certificate says that a key is destroyed when its provider calls it gone."""
    clock = HandClock()
    provider = VaultProvider(config(server.url), clock=clock)
    provider._settling._patience_s = 0.2  # A short `timeout_secs` would limit each request too.
    old = provider.current_id("")
    made = provider.rotate("")
    server.fault("/keys/rivven", 200, {"data": Key().described()})  # a standby without the new version
    for ask in (provider.state, provider.destroy):
        with pytest.raises(ProviderUnavailable, match="not known everywhere yet"):
            ask(made)
    server.faults.clear()
    server.fault("/keys/rivven", 404, {"errors": []})
    for ask in (provider.state, provider.destroy):
        with pytest.raises(ProviderUnavailable, match="not known everywhere yet"):
            ask(old)
    clock.seconds += 601
    assert provider.destroy(old).complete
    provider.close()


def test_key_version_unknown_to_vault_is_not_reported_destroyed(server: TransitServer) -> None:
    """Somebody else may have rotated the key, or the server was restored from an older copy."""
    clock = HandClock()
    provider = VaultProvider(config(server.url), clock=clock, earlier_changes=True)
    clock.seconds += 601
    for ask in (provider.state, provider.destroy):
        with pytest.raises(ProviderUnavailable, match="has no version 77"):
            ask("rivven:v77")
    assert provider.destroy("deleted:v1").complete
    with pytest.raises(KeyGone):
        provider.state("deleted:v1")
    provider.close()
