"""Runs a broker in the test's process, gives it a tenant, and asks its authorizers."""

from uuid import uuid4

from rivven.api.permissions import Self_
from rivven.app.broker import Broker
from rivven.cluster.metadata.commands import CreateAcls, CreateTopic
from rivven.cluster.metadata.data_rules import PutDataRules
from rivven.cluster.metadata.tenants.realms import CreateNamespace, CreateTenant, Tenant
from rivven.rights.authorizer import Action, Subject
from rivven.rules.rule import DataRule, MaskField
from rivven.types import (
    AclBinding,
    Operation,
    PatternType,
    Permission,
    Principal,
    ResourceType,
)

READ, TOPIC, HOST, PROD = Operation.READ, ResourceType.TOPIC, "127.0.0.1", "acme/prod"
RULES = tuple(DataRule(when, ("orders",), MaskField(when, ("card",))) for when in ("read", "write"))


def stored_name(s, realm):
    return f"{s.realms.of(realm).prefix}orders" if realm else "orders"


async def populate(s):
    """Each realm gets `orders`, with masks. Bob may read it in both, Ann and Tom in one each."""
    await s.metadata.submit(CreateTenant(Tenant("acme"), ()))
    await s.metadata.submit(CreateNamespace(PROD))
    for realm, metadata, reader in ("", s.metadata, "ann"), (PROD, s.realms.of(PROD).metadata, "tom"):
        await s.metadata.submit(CreateTopic(stored_name(s, realm), uuid4(), 1))
        await metadata.submit(PutDataRules(RULES, "User:admin", 0))
        for user in "bob", reader:
            acl = AclBinding(TOPIC, "*", PatternType.LITERAL, f"User:{user}", "*", READ, Permission.ALLOW)
            await metadata.submit(CreateAcls((acl,)))


async def start(config):
    broker = Broker(config)
    await broker.start()
    return broker


async def stop(broker):
    assert await broker.drain(30)
    await broker.close()


def subject(user, realm=""):
    return Subject(Principal("User", user, realm), HOST, "main", mechanism="SCRAM-SHA-256", tls=True)


async def reads(broker, reader):
    s, realm = broker.services, reader.principal.realm
    if not realm:
        return s.chain.decide(reader, Action(READ, TOPIC, "orders")).allowed
    access = s.realms.of(realm).gate.access(Self_(""), reader, "test")
    return access.allowed(READ, TOPIC, stored_name(s, realm))
