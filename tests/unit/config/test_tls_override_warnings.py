"""A `tls` section that replaces `server.tls` gets a warning for each demand that it drops silently."""

from __future__ import annotations

import re
from typing import Any

import pytest

from rivven.config.load import validate
from rivven.config.tls_override_warnings import replaced_tls_warnings

FILES = {"cert_path": "server.crt", "key_path": "server.key"}
MUTUAL = {"client_auth": "required", "ca_path": "ca.crt"}
LISTENER = {"name": "outer", "bind": "127.0.0.1:9092", "protocol": "tls"}
CIPHERS = {"ciphers": ["ECDHE-RSA-AES256-GCM-SHA384"]}


def warnings(shared: dict[str, Any], **sections: object) -> list[str]:
    settings = {"server": {"tls": FILES | shared}, "listeners": [LISTENER], **sections}
    return list(replaced_tls_warnings(validate(settings, "test")))


@pytest.mark.parametrize(
    ("shared", "own", "dropped"),
    [
        (MUTUAL | {"min_version": "1.3"}, {}, ["client_auth", "min_version"]),
        (MUTUAL | {"crl_path": "ca.crl"}, MUTUAL, ["crl_path"]),
        (CIPHERS, {}, ["ciphers"]),
        # Nothing is weaker.
        ({}, {}, []),
        (MUTUAL | {"min_version": "1.3"}, MUTUAL | {"min_version": "1.3"}, []),
        (MUTUAL | {"client_auth": "optional", "crl_path": "ca.crl"}, {}, []),
        (CIPHERS, {"min_version": "1.3"}, []),
        # The weaker value is written out.
        (MUTUAL | {"min_version": "1.3"}, {"client_auth": "none", "min_version": "1.2"}, []),
        (MUTUAL | CIPHERS | {"crl_path": "ca.crl"}, MUTUAL | {"crl_path": None, "ciphers": []}, []),
    ],
)
def test_own_tls_section_is_warned_of_each_demand_that_it_leaves_out(
    shared: dict[str, Any], own: dict[str, Any], dropped: list[str]
) -> None:
    found = warnings(shared, listeners=[LISTENER | {"tls": FILES | own}], admin={"tls": FILES | own})
    named = [re.findall(r"^(.*?): .*server\.tls\.(\w+)", warning)[0] for warning in found]
    assert named == [(where, key) for where in ("listeners[0].tls (outer)", "admin.tls") for key in dropped]


def test_listener_without_a_section_and_disabled_admin_api_get_no_warning() -> None:
    assert warnings(MUTUAL, admin={"enabled": False, "tls": FILES}) == []


def test_port_whose_tls_ends_at_a_proxy_is_warned_of_required_client_certificates() -> None:
    proxied = {"trusted_proxies": ["127.0.0.9"], "tls_ends_at_proxy": True}
    sections = {"listeners": [LISTENER | proxied | {"protocol": "sasl_plaintext"}], "admin": proxied}
    named = [warning.partition(": server.tls.client_auth")[0] for warning in warnings(MUTUAL, **sections)]
    assert named == ["listeners[0].tls_ends_at_proxy (outer)", "admin.tls_ends_at_proxy"]
    assert warnings(MUTUAL | {"client_auth": "optional"}, **sections) == []
