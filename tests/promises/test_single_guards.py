"""A guard works in a configuration that turns on no other. The brokers run in this process."""

import math
import os
from asyncio import sleep, to_thread
from contextlib import AsyncExitStack
from hashlib import sha256

import pytest

from rivven.cluster.metadata.commands import StoreScram
from rivven.config.load import load
from rivven.core.watched_files import check_all
from rivven.identity.authenticator import Authenticated, Rejected
from rivven.identity.passwords import verifiers_of
from tests.conformance.bearer import put
from tests.conformance.client import Client
from tests.conformance.live import is_refused
from tests.promises.in_process import PROD, populate, reads, start, stop, subject
from tests.shipped.authority import Authority
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.unit.rights.cedar.policy_world import write
from tests.unit.waiting import until

PLAIN = "sasl_plaintext"
LOCAL = {"bind": "127.0.0.1:0"}


@pytest.fixture
def shipped(tmp_path):
    made = ShippedBroker(tmp_path, protocols=(PLAIN,), extra={"admin": None})
    made.make_first_credential()
    return made


@pytest.fixture
async def started():
    async def start_with(shipped, **sections):
        shipped.change(**sections)
        broker = await start(load(shipped.config_path, {}))
        stack.push_async_callback(stop, broker)
        shipped.ready = broker.ready_facts()
        await sleep(0)  # The watchers start, so that `check_all` reaches them.
        return broker

    async with AsyncExitStack() as stack:
        yield start_with


@pytest.mark.parametrize("protocol", ["http", "kafka"])
async def test_deny_list_is_reloaded_if_only_one_protocol_asks_for_certificates(
    shipped, started, tmp_path, protocol
):
    clients, ca, denied = Authority("clients"), tmp_path / "clients.crt", tmp_path / "denied"
    certificate = clients.issue("shop").der
    ca.write_bytes(clients.pem)
    put(denied, "# nobody\n")
    pair = {"cert_path": str(shipped.pki.certificate), "key_path": str(shipped.pki.key)}
    asking = LOCAL | {"tls": pair | {"ca_path": str(ca), "client_auth": "required"}}
    sections = {
        "http": {"admin": asking},
        "kafka": {"listeners": [asking | {"name": "ssl", "protocol": "ssl"}]},
    }
    broker = await started(shipped, auth={"mtls": {"denied_file": str(denied)}}, **sections[protocol])
    logins, now_ms = broker.services.authentication.services.certificates, broker.services.clock.now_ms()
    assert isinstance(logins.verify(certificate, now_ms), Authenticated)
    put(denied, f"sha256:{sha256(certificate).hexdigest()}\n")
    await check_all()
    assert isinstance(logins.verify(certificate, now_ms), Rejected)


@pytest.mark.parametrize("realm", ["", PROD], ids=["root", "tenants"])
async def test_policies_apply_and_reload_if_only_the_root_or_only_tenants_have_them(
    shipped, started, tmp_path, realm
):
    def forbid(user):
        write(tmp_path / "policies", f'@id("user") forbid (principal == User::"{user}", action, resource);')

    forbid("bob")
    policies = {"policy_dir": str(tmp_path / "policies")}
    root = {"authorizers": ["acl", "cedar"], "super_users": ["User:admin"], "cedar": policies}
    sections = {"tenants": policies} if realm else {"authorization": root}
    broker = await started(shipped, **sections)
    await populate(broker.services)
    assert [each for each in ("", PROD) if not await reads(broker, subject("bob", each))] == [realm]
    forbid("another")
    await check_all()
    assert await reads(broker, subject("bob", realm))


@pytest.mark.cluster
async def test_isolated_node_that_stops_ends_and_refuses_the_sessions_of_every_realm(
    started, tmp_path, monkeypatch
):
    node = ShippedCluster(tmp_path, 1, protocols=(PLAIN,), cluster={"isolated": "stop"})[1]
    s = (await started(node)).services
    await populate(s)
    await s.realms.of("acme").metadata.submit(StoreScram("bob", verifiers_of("secret", os.urandom)))
    root, tenant = node.connection(PLAIN), node.connection(PLAIN, Account(f"bob@{PROD}", "secret"))
    with await to_thread(Client, root) as of_root, await to_thread(Client, tenant) as of_tenant:
        assert len(s.sessions) == 2
        monkeypatch.setattr("rivven.cluster.membership.service.ISOLATED_SECONDS", -math.inf)
        await until(lambda: s.membership.isolated)
        assert await to_thread(of_root.is_closed)
        assert await to_thread(of_tenant.is_closed)
    assert await to_thread(is_refused, root)
    assert await to_thread(is_refused, tenant)
