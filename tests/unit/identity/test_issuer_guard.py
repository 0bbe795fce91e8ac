"""Where the broker connects for a tenant. The servers, on 127.0.0.1, and the resolver are the test's own.

Other addresses are only classified, by tests that open no socket.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import ip_address

import pytest

from rivven.features.tenants.issuer_guard import FETCHES_OF_A_TENANT_MAX, IssuerGuard, is_public
from rivven.identity.oidc.jwk_set import DOCUMENT_BYTES_MAX
from rivven.identity.oidc.oidc_fetch import FetchFailed, KeySource
from tests.shipped.issuer import ScriptedIssuer, answer
from tests.unit.waiting import until

LOOPBACK = "127.0.0.1"
NOT_PUBLIC = """0.0.0.0 0.1.2.3 10.0.0.1 100.64.0.1 100.100.100.200 127.0.0.1 168.63.129.16 169.254.169.254
172.16.0.1 192.0.0.192 192.0.2.1 192.168.1.1 198.18.0.1 224.0.0.1 240.0.0.1 255.255.255.255 :: ::1 ::10.0.0.1
::ffff:10.0.0.1 64:ff9b::10.0.0.1 64:ff9b:1::1 2001::1 2001:db8::1 2002:a00:1::1 fc00::1 fd00:ec2::254 fe80::1
fec0::1 ff0e::1 2606:4700::1%1"""


def test_oidc_issuer_address_check_permits_public_and_refuses_private_addresses() -> None:
    guard = IssuerGuard([])
    assert [text for text in NOT_PUBLIC.split() if guard.permits(text)] == []
    assert all(guard.permits(text) for text in ("8.8.8.8", "::ffff:8.8.8.8", "2606:4700::1"))
    assert is_public(ip_address("64:ff9b::8.8.8.8"))


def test_oidc_issuer_address_check_permits_private_networks_that_the_operator_lists() -> None:
    guard = IssuerGuard(["10.1.0.0/16"])
    assert [guard.permits(text) for text in ("10.1.2.3", "::ffff:10.1.2.3", "10.2.0.1")] == [
        True,
        True,
        False,
    ]


@pytest.fixture
def issuer(pki) -> Iterator[ScriptedIssuer]:
    with ScriptedIssuer(pki) as issuer:
        yield issuer


def source(issuer: ScriptedIssuer) -> KeySource:
    url = f"{issuer.url}/.well-known/openid-configuration"
    return KeySource(issuer.url, url, ca_pem=issuer.pki.ca.read_text())


async def test_tenant_oidc_issuer_on_loopback_is_not_contacted_unless_the_operator_permits_it(issuer) -> None:
    with pytest.raises(FetchFailed, match="has no address that is public"):
        await IssuerGuard([], lambda _host: [LOOPBACK]).for_tenant()(source(issuer))
    assert issuer.requests == []
    keys = await IssuerGuard([LOOPBACK], lambda _host: [LOOPBACK]).for_tenant()(source(issuer))
    assert [key.kid for key in keys.keys] == ["key-1"]


async def test_oidc_key_fetch_connects_to_the_checked_address_without_a_second_dns_lookup(
    issuer, monkeypatch
) -> None:
    """Only the guard's resolver knows the name, and the server sees that name."""
    loop, connected, hosts = asyncio.get_running_loop(), [], []

    async def no_second_lookup(host, *_args, **_keys):
        connected.append(host)
        raise OSError("the system's resolver was asked")

    monkeypatch.setattr(loop, "getaddrinfo", no_second_lookup)
    issuer.script = lambda handler: bool(hosts.append(handler.headers["Host"]))
    await IssuerGuard([LOOPBACK], lambda _host: [LOOPBACK]).for_tenant()(source(issuer))
    assert (connected, hosts) == ([], [issuer.url.removeprefix("https://")] * 2)


async def test_oidc_issuer_host_name_is_resolved_and_checked_again_for_each_request(issuer) -> None:
    answers = iter([[LOOPBACK], []])
    with pytest.raises(FetchFailed, match="has no address"):
        await IssuerGuard([LOOPBACK], lambda _host: next(answers)).for_tenant()(source(issuer))
    assert issuer.requests == ["/.well-known/openid-configuration"]


async def test_oidc_issuer_certificate_must_match_the_host_name_and_not_only_the_address(issuer) -> None:
    issuer.discovery = {"jwks_uri": issuer.url.replace("localhost", "keys.invalid") + "/keys"}
    with pytest.raises(FetchFailed, match="CERTIFICATE_VERIFY_FAILED"):
        await IssuerGuard([LOOPBACK], lambda _host: [LOOPBACK]).for_tenant()(source(issuer))
    assert "/keys" not in issuer.requests


async def test_tenant_oidc_key_fetch_allows_no_redirects_proxies_or_large_responses(
    issuer, pki, monkeypatch
) -> None:
    fetch = IssuerGuard([LOOPBACK], lambda _host: [LOOPBACK]).for_tenant()
    with ScriptedIssuer(pki) as other:
        for name in ("HTTPS_PROXY", "https_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, other.url)
        for name in ("NO_PROXY", "no_proxy"):
            monkeypatch.delenv(name, raising=False)
        await fetch(source(issuer))
        issuer.script = lambda handler: not answer(handler, 302, b"", Location=f"{other.url}/keys")
        with pytest.raises(FetchFailed, match="answered 302"):
            await fetch(source(issuer))
        assert other.requests == []
    issuer.script = lambda handler: not answer(handler, 200, b" " * (DOCUMENT_BYTES_MAX + 1))
    with pytest.raises(FetchFailed, match="more than"):
        await fetch(source(issuer))


async def test_hanging_dns_lookups_for_one_tenants_oidc_issuers_do_not_block_other_tenants(issuer) -> None:
    asked, released = [], threading.Event()

    def resolver(host: str) -> list[str]:
        if host != "slow.invalid":
            return [LOOPBACK]
        asked.append(host)
        released.wait()
        raise OSError("no answer")

    guard = IssuerGuard([LOOPBACK], resolver)
    fetch, slow = guard.for_tenant(), replace(source(issuer), url="https://slow.invalid/keys")
    stuck = asyncio.gather(*(fetch(slow) for _ in range(6)), return_exceptions=True)
    try:
        await until(lambda: len(asked) == FETCHES_OF_A_TENANT_MAX)
        assert (await guard.for_tenant()(source(issuer))).keys
        assert len(asked) == FETCHES_OF_A_TENANT_MAX
    finally:
        released.set()
    assert all(isinstance(outcome, FetchFailed) for outcome in await stuck)


async def test_tenant_oidc_key_fetch_times_out_on_a_silent_server(issuer) -> None:
    released = threading.Event()
    issuer.script = lambda _handler: released.wait()
    try:
        with pytest.raises(FetchFailed):
            await IssuerGuard([LOOPBACK], lambda _host: [LOOPBACK], 0.1).for_tenant()(source(issuer))
    finally:
        released.set()
