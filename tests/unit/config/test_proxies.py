"""The settings of a listener behind a proxy, and what the warning about `insecure` claims."""

import pytest
from pydantic import ValidationError

from rivven.config.models import Config
from rivven.config.proxy_address_warnings import refusing_address_warnings

PROXIED = {"trusted_proxies": ["10.0.0.0/24"]}
ENDED = PROXIED | {"tls_ends_at_proxy": True}


def config(listener: dict[str, object], **keys: object) -> Config:
    usual = {"name": "main", "bind": "10.0.1.5:9095", "protocol": "sasl_plaintext"}
    return Config.model_validate({"listeners": [usual | listener], **keys})


def test_tls_that_ends_at_a_proxy_allows_plain_without_insecure() -> None:
    loaded = config(ENDED | {"sasl": ["PLAIN"]})
    assert loaded.listeners[0].clients_use_tls
    assert loaded.insecure_warning is None


@pytest.mark.parametrize(
    ("listener", "reason"),
    [
        (PROXIED, "sends data in the clear beyond this machine"),
        (PROXIED | {"sasl": ["PLAIN"]}, "PLAIN sends the password itself"),
        ({"tls_ends_at_proxy": True}, "needs trusted_proxies"),
        (ENDED | {"protocol": "sasl_ssl"}, "has no meaning with protocol sasl_ssl"),
        (ENDED | {"protocol": "plaintext"}, "lets in everybody without a password"),
        (ENDED | {"trusted_proxies": ["0.0.0.0/0"]}, "would let every client claim any address"),
        (ENDED | {"trusted_proxies": ["::/0"]}, "would let every client claim any address"),
        (ENDED | {"trusted_proxies": ["proxy.example.com"]}, "is not a network"),
    ],
)
def test_unsafe_or_meaningless_proxy_settings_are_refused(listener: dict[str, object], reason: str) -> None:
    with pytest.raises(ValidationError, match=reason):
        config(listener)


@pytest.mark.parametrize(
    ("listener", "keys", "is_open"),
    [
        ({}, {}, False),
        ({"protocol": "plaintext"}, {}, True),
        ({}, {"admin": {"bind": "127.0.0.1:9094"}}, True),
    ],
    ids=["logins everywhere", "a listener without logins", "an Admin API without TLS"],
)
def test_insecure_warning_says_that_anybody_may_do_everything_only_if_so(listener, keys, is_open) -> None:
    warning = config(listener, insecure=True, **keys).insecure_warning
    assert ("may do everything" in warning) is is_open


AT_PROXY = ENDED | {"advertised": "kafka.example.com:9093"}
PUBLIC = ENDED | {"public_url": "https://ops.example.com"}
CLUSTER = {"listener": {"bind": "10.0.1.5:9393"}, "secret": "file:/secret"}


@pytest.mark.parametrize(
    ("listener", "keys", "cure"),
    [
        (ENDED, {}, "set `advertised`"),
        (ENDED | {"advertised": "10.0.1.5:9095"}, {}, "set `advertised`"),
        (AT_PROXY, {"admin": ENDED}, "set admin.public_url"),
        (AT_PROXY, {"admin": PUBLIC, "cluster": CLUSTER}, "set admin.advertised_url"),
    ],
)
def test_port_that_announces_an_address_where_it_refuses_clients_gets_a_warning(listener, keys, cure) -> None:
    [warning] = refusing_address_warnings(config(listener, **keys))
    assert cure in warning


@pytest.mark.parametrize(
    "keys",
    [{"admin": PUBLIC}, {"admin": ENDED | {"advertised_url": "https://{node}.test"}, "cluster": CLUSTER}],
)
def test_ports_that_announce_their_proxy_get_no_warning(keys) -> None:
    assert not list(refusing_address_warnings(config(AT_PROXY, **keys)))
