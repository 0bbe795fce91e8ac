"""What a program writes wrongly about a key service is refused where it stands, not when a key is needed."""

from __future__ import annotations

import pytest

from rivven_keys.secret_reference import SecretReference
from rivven_keys.settings import KmsSettings, VaultAuth, VaultSettings


@pytest.mark.parametrize(
    "address", ["127.0.0.1:8200", "vault", "ftp://vault", "https://u:p@vault", "https://"]
)
def test_key_service_address_that_is_not_a_url_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match="must be a URL") as caught:
        VaultSettings(address, VaultAuth())
    assert "u:p" not in str(caught.value)
    with pytest.raises(ValueError, match="must be a URL"):
        KmsSettings("alias/a", endpoint_url=address)


def test_kms_access_key_id_without_its_secret_is_refused() -> None:
    with pytest.raises(ValueError, match="access_key_id and secret_access_key go together"):
        KmsSettings("alias/a", access_key_id=SecretReference("env:ID"))
