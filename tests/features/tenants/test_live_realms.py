"""A realm is built at first use, follows only its own changes, and never serves one that is made again."""

import asyncio
import gc
import math
import os
import subprocess
import sys
import tracemalloc
from contextlib import asynccontextmanager

import pytest

from rivven.api.permissions import Reach, Self_
from rivven.app.broker import Broker
from rivven.cluster.metadata.commands import CreateAcls, StoreScram
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.roles import GrantRole
from rivven.cluster.metadata.tenants.realms import (
    ChangeTenant,
    CreateNamespace,
    CreateTenant,
    DropRealm,
    Tenant,
)
from rivven.config.load import load
from rivven.identity.authenticator import Authenticated
from rivven.identity.tokens.token_service import TokenTerms
from rivven.protocol.scram import ScramMechanism, derive_verifier
from rivven.rights.authorizer import Subject
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.architecture.source import select
from tests.conformance.client import Client
from tests.shipped.broker import ADMIN, ShippedBroker
from tests.shipped.connection import Account, Connection

pytestmark = pytest.mark.slow

READ, TOPIC, HOST = Operation.READ, ResourceType.TOPIC, "127.0.0.1"
VERIFIER = derive_verifier(ScramMechanism.SCRAM_SHA_256, "secret", os.urandom(16), 4096)
RULE = AclBinding(TOPIC, "orders", PatternType.LITERAL, "User:bob", "*", READ, Permission.ALLOW)


@asynccontextmanager
async def running(directory):
    shipped = ShippedBroker(directory, protocols=("sasl_plaintext",))
    shipped.make_first_credential()
    broker = Broker(load(shipped.config_path, {}))
    await broker.start()
    try:
        yield broker.services
    finally:
        assert await broker.drain(30)
        await broker.close()


def tenant(name):
    return CreateTenant(Tenant(name), (StoreScram("alice", (VERIFIER,)), GrantRole("admin", ("User:alice",))))


async def create(s, *names):
    for name in names:
        await s.metadata.submit(tenant(name))
        await s.metadata.submit(CreateNamespace(f"{name}/prod"))


def access(realm, user):
    return realm.gate.access(Self_(""), Subject(Principal("User", user, realm.name), HOST), "test")


async def connect(s, user):
    address = s.network.addresses()["sasl_plaintext"]
    return await asyncio.to_thread(Client, Connection(address, None, Account(user, "secret")))


@pytest.mark.nightly_variants
@pytest.mark.parametrize("count", [100, 1000])
async def test_idle_tenants_load_no_authorization_state_and_use_little_memory(tmp_path, monkeypatch, count):
    # A broker that grows this much freezes the heap. Then it is never collected, and its threads never end.
    monkeypatch.setattr("rivven.app.process_tuning.OBJECTS_TO_SETTLE", math.inf)
    async with running(tmp_path) as s:
        await create(s, "first")
        tracemalloc.start()
        try:
            await s.metadata.submit_all([tenant(f"t{number}") for number in range(count - 1)])
            gc.collect()
            grown = tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert len(s.metadata.image.realms.tenants) == count and grown < count * 50_000
        assert not isinstance(await s.realms.logins().passwords.verify("alice@t7", "no", HOST), Authenticated)
        assert not s.realms.built
        with await connect(s, "alice@t7"):
            assert set(s.realms.built) == {"t7", "t7/default"}


async def test_namespaces_of_a_tenant_share_one_limit_on_cached_authorization_decisions(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("rivven.features.tenants.realm_builder.KNOWN_MAX", 50)

    def remembered(realm):
        books = (engine.book for engine in realm.chain.engines.values())
        return realm.gate._chain._known_count + sum(book._remembered for book in books)

    async with running(tmp_path) as s:
        await create(s, "acme", "zeta")
        await s.metadata.submit_all([CreateNamespace(f"acme/n{number}") for number in range(10)])
        realms = [s.realms.of(name) for name in ("zeta/prod", *(f"acme/n{number}" for number in range(10)))]
        for realm in realms:
            assert all(access(realm, "alice").allowed(READ, TOPIC, f"{realm.prefix}t{n}") for n in range(40))
        assert sum(map(remembered, realms[1:])) <= 3 * 50
        assert remembered(realms[0]) >= 3 * 40, "the neighbour keeps its own"


def test_broker_without_tenants_does_not_import_the_tenant_code():
    modules = set(
        select(
            "rivven.features.tenants.realm_builder",
            "rivven.features.tenants.logins",
            "rivven.features.tenants.isolation",
        )
    )
    code = f"import sys, rivven.app.broker; assert not {modules} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", code], check=True)


async def test_request_begun_before_the_first_tenant_existed_cannot_read_tenant_topics(tmp_path):
    async with running(tmp_path) as s:
        root = Subject(Principal("User", ADMIN), HOST)
        early = s.kafka._gate.access(Self_(""), root, "test")
        assert early.allowed(READ, TOPIC, "@acme/prod.3/orders")
        await create(s, "acme")
        assert not early.allowed(READ, TOPIC, "@acme/prod.3/orders") and early.allowed(READ, TOPIC, "orders")
        namesake = Subject(Principal("User", ADMIN, "acme/prod"), HOST)
        assert not s.kafka._gate.access(Self_(""), namesake, "test").allowed(READ, TOPIC, "orders")


async def test_rights_change_invalidates_cached_decisions_only_in_its_own_namespace(tmp_path):
    async with running(tmp_path) as s:
        await create(s, "acme", "zeta")
        acme, zeta = s.realms.of("acme/prod"), s.realms.of("zeta/prod")
        bob, others = access(acme, "bob"), (access(zeta, "bob"), s.chain)
        before = [each.version for each in others]
        assert not bob.allowed(READ, TOPIC, f"{acme.prefix}orders")
        await acme.metadata.submit(CreateAcls((RULE,)))
        assert bob.allowed(READ, TOPIC, f"{acme.prefix}orders")
        assert not bob.allowed(READ, TOPIC, f"{acme.prefix}other")
        await acme.tenant.metadata.submit(GrantRole("consumer", ("User:bob",)))
        assert bob.allowed(READ, TOPIC, f"{acme.prefix}other")
        with await connect(s, "alice@acme/prod") as alice:
            await asyncio.to_thread(lambda: alice.delete_topic(alice.create_topic()))
        assert [each.version for each in others] == before
        assert not others[0].allowed(READ, TOPIC, f"{zeta.prefix}orders")


async def test_recreated_namespace_inherits_no_session_token_or_cached_decision(tmp_path):
    async with running(tmp_path) as s:
        await create(s, "acme")
        old, alice = s.realms.of("acme/prod"), Principal("User", "alice", "acme/prod")
        _, token = await old.tokens.issue(TokenTerms(alice, alice, 10**7, 10**7))
        under_way = access(old, "alice")

        async def login():
            return await s.realms.logins().passwords.verify("alice", token.text, HOST)

        assert (await login()).principal == alice and under_way.allowed(READ, TOPIC, f"{old.prefix}orders")
        with await connect(s, "alice@acme/prod") as gone, await connect(s, "alice@acme") as staying:
            await s.metadata.submit_all([DropRealm(old.name, old.number), CreateNamespace(old.name)])
            assert await asyncio.to_thread(gone.is_closed)
            assert await asyncio.to_thread(staying.create_topic)
        assert s.realms.of(old.name).number > old.number
        assert not isinstance(await login(), Authenticated)
        assert not under_way.allowed(READ, TOPIC, f"{old.prefix}orders")


async def test_erasing_a_tenant_ends_its_sessions_at_once(tmp_path):
    async with running(tmp_path) as s:
        await create(s, "acme", "zeta")
        with await connect(s, "alice@acme/prod") as gone, await connect(s, "alice@zeta/prod") as staying:
            realm = s.realms.of("acme/prod")
            under_way = access(realm, "alice")
            await s.metadata.submit(ChangeTenant("acme", state="erasing"))
            assert not under_way.allowed(READ, TOPIC, f"{realm.prefix}orders")
            assert await asyncio.to_thread(gone.is_closed)
            assert await asyncio.to_thread(staying.create_topic)


async def test_tenant_authorization_state_follows_a_metadata_snapshot_install(tmp_path):
    async with running(tmp_path) as s:
        await create(s, "acme", "zeta")
        acme, zeta, runner = s.realms.of("acme/prod"), s.realms.of("zeta/prod"), s.metadata._runner
        bob = access(acme, "bob")
        assert not bob.allowed(READ, TOPIC, f"{acme.prefix}orders")
        listeners, runner.on_commit[:] = list(runner.on_commit), []
        await acme.metadata.submit(CreateAcls((RULE,)))
        await s.metadata.submit_all([DropRealm("zeta", zeta.tenant.number), tenant("zeta")])
        events, runner.committed = tuple(s.metadata.image.events()), runner._factory()
        for event in events:
            s.metadata.image.apply(event)
        runner.on_commit[:] = listeners
        for listener in listeners:
            listener((ImageReplaced(), *events))
        assert s.realms.of("acme/prod") is acme and bob.allowed(READ, TOPIC, f"{acme.prefix}orders")
        assert s.realms.of("zeta/prod") is None and s.realms.of("zeta") is not zeta.tenant


async def test_tenant_api_token_stays_valid_across_hash_key_rotations(tmp_path):
    async with running(tmp_path) as s:
        await create(s, "acme")
        realm, alice = s.realms.of("acme/prod"), Principal("User", "alice", "acme/prod")
        _, token = await realm.tokens.issue(TokenTerms(alice, alice, 10**7, 10**7))
        for _ in range(4):
            await s.secret_rotation.rotate("token-hash")
        identity = await s.realms.logins().passwords.verify("alice", token.text, HOST)
        assert realm.gate_for(Reach.DATA, identity.principal, identity.credential) is realm.gate
