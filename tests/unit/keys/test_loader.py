"""Key providers by name, and what becomes of what they raise."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from rivven.config.storage import EncryptionConfig
from rivven.core.plugin_lookup import Extensions, UnknownExtension
from rivven.keys.loader import PROVIDERS, load_provider
from rivven.keys.metered_provider import OPERATIONS, OUTCOMES, MeteredProvider
from rivven_keys.provider import (
    KeyGone,
    KeyMismatch,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
    WrappedKey,
)
from tests.unit.keys.scripted_provider import ScriptedProvider

HERE = "tests.unit.keys.test_loader"
TOKEN = "hvs.secret-token"


class HalfAProvider:
    """What a small package may bring: wrapping, and failures of its own."""

    name = "half"

    def __init__(self, config: EncryptionConfig) -> None:
        self.config = config

    def current_id(self, key: str) -> str:
        return "half-1"

    def wrap(self, key: str, plain: bytes, context: object) -> WrappedKey:
        raise ConnectionError(f"POST https://vault/?token={TOKEN}")

    def unwrap(self, wrapped: WrappedKey, context: object) -> bytes:
        return self.config.no_such_key  # type: ignore[attr-defined,no-any-return]

    def close(self) -> None:
        """There is nothing to close."""


def broken(config: EncryptionConfig) -> object:
    raise RuntimeError(f"bad token {TOKEN}")


def half() -> MeteredProvider:
    return load_provider(
        EncryptionConfig(key_source="half"),
        Path("data"),
        Extensions("rivven.key_providers", {"half": f"{HERE}:HalfAProvider"}),
    )


def test_keyring_lies_beside_the_data_directory_unless_configured_otherwise(private_path: Path) -> None:
    (private_path / "data-keys").mkdir(mode=0o700)
    provider = load_provider(EncryptionConfig(), private_path / "data")
    assert provider.name == "file"
    with pytest.raises(KeyGone, match=str(private_path / "data-keys" / "keyring")):
        provider.current_id("")


def test_every_built_in_key_source_has_a_registered_provider() -> None:
    from rivven.config.storage import BUILT_IN_SOURCES

    assert tuple(PROVIDERS.names())[:4] == BUILT_IN_SOURCES


def test_unknown_key_provider_or_missing_package_gives_an_error_with_a_hint() -> None:
    with pytest.raises(UnknownExtension, match="did you mean 'vault'"):
        load_provider(EncryptionConfig(key_source="vaults"), Path("data"))
    missing = Extensions("rivven.key_providers", {"kms": "no_such_package:open"}, {"kms": "aws"})
    with pytest.raises(UnknownExtension, match=r"-m pip install boto3$"):
        load_provider(EncryptionConfig(key_source="kms", kms={"key_id": "x"}), Path("data"), missing)


def test_key_provider_that_fails_to_load_is_reported_without_its_own_message() -> None:
    table = Extensions("rivven.key_providers", {"broken": f"{HERE}:broken"})
    with pytest.raises(KeyRefused, match="provider broken cannot be made: RuntimeError") as refused:
        load_provider(EncryptionConfig(key_source="broken"), Path("data"), table)
    assert TOKEN not in repr(refused.value)
    assert refused.value.__suppress_context__


def test_key_provider_exceptions_become_provider_errors_without_their_message() -> None:
    provider = half()
    with pytest.raises(ProviderUnavailable, match="half failed: ConnectionError") as failed:
        provider.wrap("", b"x", {})
    assert TOKEN not in repr(failed.value) and failed.value.__suppress_context__
    with pytest.raises(ProviderUnavailable, match="half failed: AttributeError"):
        provider.unwrap(WrappedKey("half", "half-1", b""), {})


def test_key_provider_without_lifecycle_support_refuses_such_calls_by_name() -> None:
    provider = half()
    assert provider.current_id("") == "half-1"
    for call in (lambda: provider.rotate(""), lambda: provider.destroy("x"), lambda: provider.describe("")):
        with pytest.raises(KeyRefused, match="half cannot"):
            call()
    provider.close()


def test_key_provider_calls_are_counted_by_outcome() -> None:
    scripted = ScriptedProvider()
    provider = MeteredProvider(scripted)
    wrapped = provider.wrap("", b"plain", {})
    kinds: dict[str, Callable[[], KeyProviderError]] = {
        "unavailable": lambda: ProviderUnavailable("x"),
        "refused": lambda: KeyRefused("x"),
        "gone": lambda: KeyGone("x"),
        "mismatch": lambda: KeyMismatch("x"),
        "failed": lambda: KeyProviderError("x"),
    }
    for outcome, made in kinds.items():
        scripted.failure = lambda _call, _use, made=made: made()
        with pytest.raises(KeyProviderError):
            provider.unwrap(wrapped, {})
        assert provider.calls("unwrap", outcome) == 1
    assert provider.calls("wrap", "ok") == provider.calls("unwrap", "ok") == 1
    assert sum(provider.calls(operation, outcome) for operation in OPERATIONS for outcome in OUTCOMES) == 7


TOKEN_SECTION = {"key_source": "pkcs11", "pkcs11": {"module": "m.so", "token": "t", "pin": "env:PIN"}}
GOOGLE_KEY = "projects/p/locations/l/keyRings/r/cryptoKeys/k"
GOOGLE_SECTION = {"key_source": "kms", "kms": {"provider": "gcp", "key_id": GOOGLE_KEY}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("section", "absent", "said"),
    [
        (TOKEN_SECTION, ["pkcs11"], "-m pip install python-pkcs11"),
        (GOOGLE_SECTION, ["google.auth"], "-m pip install google-auth requests"),
        (GOOGLE_SECTION, ["boto3", "botocore", "hvac", "pkcs11"], "loaded"),
        ({}, ["google.auth", "pkcs11", "requests"], "loaded"),
    ],
)
def test_key_provider_imports_only_its_own_library(section, absent, said):
    program = f"""
import sys
sys.modules.update(dict.fromkeys({absent}))
from rivven.keys.loader import EncryptionConfig, UnknownExtension, load_factory
try:
    print(load_factory(EncryptionConfig(**{section})) and "loaded")
except UnknownExtension as error:
    print(error)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip().endswith(said)
