"""Tenants' signing keys: derived alike everywhere, and apart for each secret, tenant and generation."""

from rivven.features.tenants.signing_keys import TenantKey, TenantKeySet

SECRET = bytes(range(32))


def test_tenant_signing_key_and_thumbprint_match_rfc_8037():
    key = TenantKey(bytes.fromhex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60"))
    assert key.jwk["x"] == "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"
    assert key.kid == "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k"


def test_derivation_of_tenant_signing_keys_is_stable():
    """Nodes of two versions sign for each other during an upgrade."""
    assert TenantKeySet(SECRET, 7, 1, 0).current.kid == "rSDVw6DUdyqTOZ3Y9jjJOpP2qWqfImSLkGz9lhrXGb4"


def test_signing_keys_differ_for_each_secret_tenant_and_generation():
    """The last one is a name that is no tenant."""
    owners = [(SECRET, 7), (SECRET, 8), (SECRET[::-1], 7), (SECRET, "7")]
    assert len({kid for owner in owners for kid in TenantKeySet(*owner, 1, 0).by_kid}) == 3 * len(owners)
