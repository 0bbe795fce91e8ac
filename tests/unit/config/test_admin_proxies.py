"""The keys of the section `admin` for proxies."""

from __future__ import annotations

import pytest

from rivven.config.load import ConfigError, validate

AT_PROXY = {"trusted_proxies": ["10.0.0.5"], "tls_ends_at_proxy": True}


def config(admin):
    listeners = [{"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_plaintext"}]
    return validate({"data_dir": "/var/lib/rivven", "listeners": listeners, "admin": admin}, "test")


def test_tls_at_a_proxy_needs_neither_a_certificate_nor_insecure():
    loaded = config(AT_PROXY | {"public_url": "https://Ops.example.com/rivven/"})
    assert loaded.admin_tls is None and loaded.admin_takes_tokens
    assert "ops.example.com" in loaded.admin_host_headers - loaded.admin_names


@pytest.mark.parametrize(
    ("admin", "reason"),
    [
        ({"tls_ends_at_proxy": True}, "needs trusted_proxies"),
        ({"trusted_proxies": ["10.0.0.5"]}, "needs server.tls"),
        ({"forwarded_header": "forwarded"}, "no effect without trusted_proxies"),
        (AT_PROXY | {"tls": {"cert_path": "/a", "key_path": "/b"}}, "no effect with tls_ends_at_proxy"),
        (AT_PROXY | {"public_url": "http://ops.example.com"}, "must begin with https"),
        (AT_PROXY | {"public_url": "https://ops.example.com/rivven/console/"}, "must not hold /console"),
        (AT_PROXY | {"public_url": "https://ops.example.com/a;Domain=b"}, "only a host, a port, and a path"),
        (AT_PROXY | {"public_url": "https://ops.example.com/../a"}, "only a host, a port, and a path"),
        (AT_PROXY | {"advertised_url": "https://ops.example.com/{id}"}, "only a host, a port, and a path"),
    ],
)
def test_unsafe_or_useless_proxy_setting_is_refused(admin, reason):
    with pytest.raises(ConfigError, match=reason):
        config(admin)
