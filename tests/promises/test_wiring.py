"""Checks that no client can set off in a short time. The broker runs in this process."""

import asyncio
import errno
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from rivven.api.permissions import Self_
from rivven.app.broker import Broker
from rivven.cluster.metadata.audit_trail_hashes import AuditHeads
from rivven.cluster.metadata.commands import CreateAcls, StoreScram
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.tenants.idp_issuers import DeleteIssuer, IdpIssuer, PutIssuer
from rivven.cluster.metadata.tenants.realms import CreateNamespace, CreateTenant, DropRealm, Tenant
from rivven.cluster.metadata.token_records import TokenOrigin
from rivven.cluster.metadata.users import AlterUser
from rivven.config.load import load
from rivven.errors import InvalidConfig
from rivven.features.bridges.node_calls import BridgeNodes
from rivven.features.tenants.issuers import TenantIssuers
from rivven.rights.authorizer import Action, Subject
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.conformance.encrypted import encryption
from tests.shipped.broker import ShippedBroker
from tests.unit.cluster.metadata.token_world import issue
from tests.unit.waiting import until

READ, TOPIC, HOST = Operation.READ, ResourceType.TOPIC, "127.0.0.1"


@pytest.fixture(scope="module")
def run():
    loop = asyncio.new_event_loop()
    yield loop.run_until_complete
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()


@pytest.fixture(scope="module")
def s(tmp_path_factory, run):
    shipped = ShippedBroker(tmp_path_factory.mktemp("wiring"), protocols=("sasl_plaintext",))
    shipped.make_first_credential()
    roles = shipped.directory / "roles.yaml"
    roles.write_text("roles: {}")
    shipped.change(
        authorization={
            "super_users": ["User:admin"],
            "allow_everyone_if_no_acl_found": True,
            "rbac": {"file": str(roles)},
        },
        storage=encryption(),
    )

    async def start():
        made = Broker(load(shipped.config_path, {}))
        await made.start()
        return made

    broker = run(start())
    yield broker.services
    assert run(broker.drain(30))
    run(broker.close())


async def new_namespace(s, tenant):
    await s.metadata.submit(CreateTenant(Tenant(tenant, key=f"tenant-{tenant}"), ()))
    await s.metadata.submit(CreateNamespace(f"{tenant}/prod"))
    return s.realms.of(f"{tenant}/prod")


def acl(permission):
    return CreateAcls((AclBinding(TOPIC, "orders", PatternType.LITERAL, "User:bob", "*", READ, permission),))


async def bob_reads(realm):
    access = realm.gate.access(Self_(""), Subject(Principal("User", "bob", realm.name), HOST), "test")
    return access.allowed(READ, TOPIC, f"{realm.prefix}orders")


def test_head_of_the_audit_chain_is_stored_while_the_broker_runs(s, run):
    heads = s.metadata.image.of(AuditHeads)
    run(until(lambda: heads.head(s.auditing._member)))
    assert heads.head(s.auditing._member).hash


def test_allow_everyone_if_no_acl_found_opens_only_the_roots_topics_without_an_acl(s, run):
    async def ann_reads():
        return s.chain.decide(Subject(Principal("User", "ann"), HOST), Action(READ, TOPIC, "orders")).allowed

    async def allow_bob():
        await s.metadata.submit(acl(Permission.ALLOW))

    assert run(ann_reads())
    assert not run(bob_reads(run(new_namespace(s, "closed"))))
    run(allow_bob())
    assert not run(ann_reads())


def test_each_source_of_identities_requests_a_recheck_of_the_sessions(s, run, monkeypatch):
    run(new_namespace(s, "signed"))
    requests = []
    monkeypatch.setattr(s.sessions, "recheck_soon", requests.append)
    for source, callbacks in {
        "departed users": [s.departures.recheck_sessions],
        "owners of tokens": [s.tokens.owners._recheck_sessions],
        "signing secret": [s.signing_secret.changed],
        "issuers": s.oidc.issuers.on_change,
    }.items():
        for callback in callbacks:
            callback()
        assert requests, source
        requests.clear()
    monkeypatch.setattr(s.departures, "recheck_sessions", lambda: None)  # It follows the roles file too.
    s.config.authorization.rbac.file.write_text("roles: {} # changed")
    run(until(lambda: requests))


def test_failed_sync_of_a_cleaner_reaches_the_data_directory(s, monkeypatch):
    failed, directory = [], s.storage.directory
    monkeypatch.setattr(type(directory.committer), "sync_failed", lambda _, path, _error: failed.append(path))
    for pool in s.cleaners, s.compaction_workers:
        pool._sync_failed(f"{directory.path}/segment", OSError(errno.EIO, "failed"))
    assert len(failed) == 2


def test_tenants_key_is_refused_under_an_alias(s, run, monkeypatch):
    run(new_namespace(s, "keyed"))
    keys = s.storage.encryption
    in_use = SimpleNamespace(key_name="tenant-keyed", wrapped=SimpleNamespace(key_id="kek"))
    monkeypatch.setattr(keys.topic_keys, "stored", lambda: {"topic": in_use})
    monkeypatch.setattr(keys.provider, "current_id", lambda _name: "kek")
    run(keys.known_keys.check("tenant-keyed"))
    with pytest.raises(InvalidConfig, match="belongs to a tenant"):
        run(keys.known_keys.check("alias"))


def test_bridge_owns_only_the_copied_groups_of_its_namespace(s, run):
    own, other = (run(new_namespace(s, name)).prefix for name in ("first", "second"))
    nodes, bridge = BridgeNodes(s.metadata, s.groups, None, list, None, s.clock), SimpleNamespace(prefix=own)
    assert [nodes.is_in_namespace(bridge, f"{each}jobs") for each in (own, other, "")] == [True, False, False]


@contextmanager
def learned_from_a_snapshot(s):
    """The listeners hear of no commit meanwhile. A snapshot has no event for what has gone."""
    runner = s.metadata._runner
    listeners, runner.on_commit[:] = list(runner.on_commit), []
    try:
        yield
    finally:
        runner.on_commit[:] = listeners
    for listener in listeners:
        listener((ImageReplaced(),))


async def new_user(s, name, **settings):
    verifiers = s.authentication.users._store.find("admin").verifiers
    await s.metadata.submit(StoreScram(name, verifiers, new=True, **settings))
    return Principal("User", name)


def test_installed_snapshot_ends_cached_rights_and_deleted_tenants(s, run):
    async def scenario():
        acme, zeta = await new_namespace(s, "acme"), await new_namespace(s, "zeta")
        await acme.metadata.submit(acl(Permission.ALLOW))
        assert await bob_reads(acme)
        with learned_from_a_snapshot(s):
            await acme.metadata.submit(acl(Permission.DENY))
            await s.metadata.submit(DropRealm("zeta", zeta.tenant.number))
        assert not await bob_reads(acme)
        assert s.realms.of("zeta/prod") is None

    run(scenario())


def test_installed_snapshot_ends_the_rights_of_a_former_super_user(s, run):
    async def scenario():
        boss = Subject(await new_user(s, "boss", super_user=True), HOST)
        await s.metadata.submit(acl(Permission.DENY))  # The topic has an ACL, so it is not open to everyone.
        assert s.chain.decide(boss, Action(READ, TOPIC, "orders")).allowed
        with learned_from_a_snapshot(s):
            await s.metadata.submit(AlterUser("boss", demote=True))
        assert not s.chain.decide(boss, Action(READ, TOPIC, "orders")).allowed

    run(scenario())


def test_installed_snapshot_revokes_the_tokens_of_a_disabled_user(s, run):
    async def scenario():
        owner = await new_user(s, "leaver")
        await s.metadata.submit(issue("of-leaver", owner=owner, creator=owner, local_owner=True))
        with learned_from_a_snapshot(s):
            await s.metadata.submit(AlterUser("leaver", enabled=False))
        assert s.tokens.owners.find("of-leaver").revoked_at_ms is not None

    run(scenario())


def test_installed_snapshot_has_the_sessions_checked_again(s, run, monkeypatch):
    async def scenario():
        rechecks = s.sessions.recheck_soon.__self__  # Alone, because a tenant's listener asks for one too.
        await until(lambda: rechecks._next is None)
        checked = []
        monkeypatch.setattr(s.sessions, "recheck", lambda some: checked.append(some) or 0)
        rechecks._on_metadata_commit((ImageReplaced(),))
        await until(lambda: checked)
        assert checked

    run(scenario())


def test_installed_snapshot_ends_the_trust_in_a_tenants_deleted_identity_provider(s, run):
    async def scenario():
        tenant = (await new_namespace(s, "federated")).tenant
        issuer = IdpIssuer("https://idp.example.com", ("rivven",), groups_claim="groups")
        await tenant.metadata.submit(PutIssuer(issuer))
        trusted = tenant.parts[TenantIssuers].issuers
        assert trusted.distrust_reason(issuer.issuer) is None
        with learned_from_a_snapshot(s):
            await tenant.metadata.submit(DeleteIssuer(issuer.issuer))
        assert trusted.distrust_reason(issuer.issuer)

    run(scenario())


def test_installed_snapshot_revokes_the_tokens_of_a_certificate_in_a_crl(s, run, monkeypatch):
    listed = SimpleNamespace(reason=lambda _issuer, _serial, own: "stolen")
    monkeypatch.setattr(type(s.tls), "revoked_certificates", lambda _tls: listed)

    async def scenario():
        with learned_from_a_snapshot(s):
            origin = TokenOrigin("certificate", issuer="CN=CA", serial="1f")
            await s.metadata.submit(issue("of-thief", number=2, origin=origin))
        assert s.tokens.owners.find("of-thief").revoked_at_ms is not None

    run(scenario())
