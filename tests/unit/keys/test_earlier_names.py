"""Packages with providers of their own were written for names below `rivven`: those are the same objects."""

from __future__ import annotations

from dataclasses import fields
from importlib import import_module
from types import ModuleType

import pytest

from rivven.config.storage import KmsConfig, Pkcs11Config, VaultAuthConfig, VaultConfig
from rivven_keys.settings import GcpKmsSettings, KmsSettings, Pkcs11Settings, VaultAuth, VaultSettings

MOVED = {
    "rivven.clock": "rivven_shared.clock",
    "rivven.config.secrets": "rivven_keys.secret_reference",
    "rivven.errors": "rivven_shared.errors",
    "rivven.log.framed_file": "rivven_keys.framed_file",
    "rivven.security.authn.authenticator": "rivven.identity.authenticator",
    "rivven.security.authz.authorizer": "rivven.rights.authorizer",
    "rivven.security.keys.provider": "rivven_keys.provider",
}


def defined_in(module: ModuleType) -> dict[str, object]:
    return {
        name: value
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", module.__name__) == module.__name__
    }


@pytest.mark.parametrize("earlier", MOVED)
def test_earlier_import_paths_of_key_provider_classes_give_the_same_objects(earlier: str) -> None:
    old, names = import_module(earlier), defined_in(import_module(MOVED[earlier]))
    assert names
    for name, value in names.items():
        assert getattr(old, name) is value, name


@pytest.mark.parametrize(
    ("section", "settings"),
    [
        (KmsConfig, KmsSettings),
        (KmsConfig, GcpKmsSettings),
        (Pkcs11Config, Pkcs11Settings),
        (VaultConfig, VaultSettings),
        (VaultAuthConfig, VaultAuth),
    ],
)
def test_key_provider_config_section_has_every_field_that_its_provider_reads(
    section: type, settings: type
) -> None:
    """The broker hands its sections to the providers as they are."""
    assert {field.name for field in fields(settings)} <= set(section.model_fields)


@pytest.mark.parametrize(
    "path",
    [
        "rivven_keys.gcp_kms.GcpKmsProvider",
        "rivven_keys.keyring_file.keyring_at",
        "rivven_keys.kms.KmsProvider",
        "rivven_keys.pkcs11.Pkcs11Provider",
        "rivven_keys.provider.KeyProviderError",
        "rivven_keys.provider.ProviderUnavailable",
        "rivven_keys.secret_reference.SecretReference",
        "rivven_keys.settings.VaultAuth",
        "rivven_keys.vault.VaultProvider",
    ],
)
def test_python_names_documented_in_released_manuals_can_still_be_imported(path: str) -> None:
    module, _, name = path.rpartition(".")
    assert callable(getattr(import_module(module), name))
