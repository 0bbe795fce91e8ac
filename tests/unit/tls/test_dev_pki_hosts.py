"""The development certificates for hosts beyond loopback."""

from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from rivven.tls.dev_pki import can_cover, ensure_dev_pki

NOW_MS = 1_800_000_000_000
LOOPBACK = {"localhost", "127.0.0.0/8", "::1/128"}


def permitted(made):
    authority = x509.load_pem_x509_certificate(made.ca_path.read_bytes())
    constraints = authority.extensions.get_extension_for_class(x509.NameConstraints)
    assert constraints.critical
    return {str(name.value) for name in constraints.value.permitted_subtrees}


def test_dev_authority_permits_exactly_the_hosts_of_the_latest_start(tmp_path):
    made = ensure_dev_pki(tmp_path, NOW_MS, ["rivven", "10.1.2.3", "*.tenants.test"])
    assert permitted(made) == LOOPBACK | {"rivven", "10.1.2.3/32", "tenants.test"}
    for hosts in (["kafka"], []):
        made = ensure_dev_pki(tmp_path, NOW_MS, hosts)
        assert made.made == ("ca", "server")
        assert permitted(made) == LOOPBACK | set(hosts)


def test_dev_certificate_verifies_under_its_host(tmp_path):
    made = ensure_dev_pki(tmp_path, NOW_MS, ["rivven"])
    authority, server = [
        x509.load_pem_x509_certificate(path.read_bytes()) for path in (made.ca_path, made.cert_path)
    ]
    policy = PolicyBuilder().store(Store([authority])).time(datetime.fromtimestamp(NOW_MS / 1000, UTC))
    assert policy.build_server_verifier(x509.DNSName("rivven")).verify(server, []) == [server, authority]


def test_dev_pki_is_kept_for_the_same_hosts_in_another_spelling(tmp_path):
    ensure_dev_pki(tmp_path, NOW_MS, ["a", "b"])
    assert ensure_dev_pki(tmp_path, NOW_MS, ["B", "a", "localhost", "::1"]).made == ()


def test_further_loopback_address_renews_the_server_certificate_and_keeps_the_authority(tmp_path):
    ensure_dev_pki(tmp_path, NOW_MS)
    assert ensure_dev_pki(tmp_path, NOW_MS, ["127.0.0.2"]).made == ("server",)


@pytest.mark.parametrize("host", ["bücher", "a b", "name-", "spiffe://a/b"])
def test_dev_certificate_cannot_cover_what_is_no_host_name(host):
    assert not can_cover(host)
