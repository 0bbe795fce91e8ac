"""What the broker's own chain remembers ends with whatever could change it: hours, policies, roles."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from rivven.app import authorization as module
from rivven.app.audit.rights_files import RightsFiles
from rivven.app.authorization import build_chain
from rivven.audit.events import AuditEvent
from rivven.cluster.metadata.acls import AclsAdded, AclsRemoved
from rivven.cluster.metadata.image import MetadataImage
from rivven.config.load import validate
from rivven.core.permission_actions import Permit
from rivven.core.tasks import Tasks
from rivven.rights.authorizer import Action
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.request_access import Access
from rivven.rights.roles import RoleDirectory
from rivven.rights.rule_index import RuleIndex
from rivven.rights.shadow_evaluation import Shadow
from rivven.telemetry import Metrics
from rivven.testing.files import CrashFiles
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from rivven_shared.names.unknown_names import KnownNames
from tests.unit.rights.cedar.policy_world import Standing, user, write
from tests.unit.rights.engines import Recorder
from tests.unit.rights.role_sources import Store, UserFile
from tests.unit.turns import counting

LISTENER = {"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_plaintext"}
OFFICE = '@id("office") permit(principal, action, resource is Topic) when { context.hour >= 9 };'
ALWAYS = '@id("always") permit(principal, action, resource is Topic);'
WRITERS = '@id("writers") permit(principal in Role::"writer", action, resource is Topic);'
ORDERS = Action(Operation.WRITE, ResourceType.TOPIC, "orders")


class Trail(Recorder):
    """What the chain and its shadow tell the audit trail."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[AuditEvent] = []

    def event(self, event: AuditEvent) -> None:
        self.events.append(event)


class Broker:
    """What a chain is built from, and the chain."""

    def __init__(self, **authorization: Any) -> None:
        self.clock = Standing(8)
        self.image = MetadataImage()
        self.store, self.users = Store(), UserFile({})
        self.roles = RoleDirectory(lambda: self.store, self.users)
        self.trail = Trail()
        self.auditing = SimpleNamespace(rights_files=RightsFiles(CrashFiles(), "/", cast(Any, self.trail)))
        self.tasks = Tasks()
        self.config = validate({"listeners": [LISTENER], "authorization": authorization}, "test")
        self.listeners: list[Any] = []
        self.metadata = SimpleNamespace(image=self.image, on_commit=self.listeners.append)
        self.metrics = Metrics()
        self.realms = SimpleNamespace(root_changes=0)
        self.chain: AuthorizerChain = build_chain(cast(Any, self))

    def allows(self) -> bool:
        return self.chain.decide(user("u"), ORDERS).allowed


@pytest.fixture(autouse=True)
def no_known_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """They serve only for warnings, and come from parts that `Broker` lacks."""
    monkeypatch.setattr(module.BrokerNames, "known", lambda names: KnownNames())


@pytest.fixture
async def brokers() -> AsyncIterator[list[Broker]]:
    """Those a test makes; their tasks are ended."""
    made: list[Broker] = []
    yield made
    for broker in made:
        await broker.tasks.cancel_all()


def with_policies(brokers: list[Broker], directory: Path, text: str, **more: Any) -> Broker:
    write(directory, text)
    section = {"authorizers": ["acl", "rbac", "cedar"], "cedar": {"policy_dir": str(directory)}}
    brokers.append(Broker(**{**section, **more}))
    return brokers[-1]


async def test_cached_decisions_of_time_dependent_policies_expire_at_the_full_hour(
    tmp_path: Path, brokers: list[Broker]
) -> None:
    broker = with_policies(brokers, tmp_path, OFFICE)
    before = broker.chain.version
    assert [broker.allows(), broker.allows()] == [False, False]
    broker.clock.hour = 9
    assert [broker.allows(), broker.allows()] == [True, True]
    assert broker.chain.version > before, "fetches that wait are judged again"
    broker.clock.hour = 24
    assert not broker.allows()


async def test_cached_decisions_of_time_independent_policies_outlive_the_hour(
    tmp_path: Path, brokers: list[Broker]
) -> None:
    broker = with_policies(brokers, tmp_path, ALWAYS)
    assert broker.allows()
    before = broker.chain.version
    broker.clock.hour = 9
    assert broker.allows()
    assert broker.chain.version == before


async def test_changes_to_roles_that_policies_name_take_effect_at_once(
    tmp_path: Path, brokers: list[Broker]
) -> None:
    broker = with_policies(brokers, tmp_path, WRITERS)
    assert not broker.allows()
    broker.users.give("u", "writer")
    assert broker.allows()
    broker.users.give("u")
    assert not broker.allows()


async def test_role_permissions_apply_alongside_cedar_policies(tmp_path: Path, brokers: list[Broker]) -> None:
    broker = with_policies(brokers, tmp_path, WRITERS)
    assert not broker.allows()
    broker.store.put("clerk", Permit("topic:orders", ("produce",)))
    broker.store.bind("clerk", "User:u")
    assert broker.allows()


async def test_changed_policies_take_effect_as_soon_as_they_are_loaded(
    tmp_path: Path, brokers: list[Broker], monkeypatch: pytest.MonkeyPatch
) -> None:
    stores: list[Any] = []
    opened = module.open_policies

    def remembering(*given: Any, **named: Any) -> Any:
        stores.append(opened(*given, **named))
        return stores[-1]

    monkeypatch.setattr(module, "open_policies", remembering)
    broker = with_policies(brokers, tmp_path, ALWAYS)
    assert broker.allows()
    write(tmp_path, WRITERS)
    os.utime(tmp_path / "a.cedar", (1, 1))
    assert await stores[0].poll_once()
    assert not broker.allows()


async def test_time_dependent_shadow_policy_is_reevaluated_each_hour(
    tmp_path: Path, brokers: list[Broker]
) -> None:
    write(tmp_path / "candidate", OFFICE)
    shadow_section = {"authorizers": ["cedar"], "cedar": {"policy_dir": str(tmp_path / "candidate")}}
    broker = with_policies(brokers, tmp_path / "live", ALWAYS, shadow=shadow_section)
    shadow = broker.chain.observer
    assert isinstance(shadow, Shadow)
    outcomes = []
    for hour in (9, 9, 24):
        broker.clock.hour = hour
        Access(user("u"), broker.chain).allowed(*ORDERS)
        shadow.compare_some()
        outcomes.append([event.result for event in broker.trail.events])
    assert outcomes == [[], [], ["would_deny"]], "no difference from nine o'clock to midnight"


async def test_acls_are_indexed_after_each_commit_and_not_by_the_next_decision(
    brokers: list[Broker], monkeypatch: pytest.MonkeyPatch
) -> None:
    brokers.append(broker := Broker(authorizers=["acl"], allow_everyone_if_no_acl_found=True))
    rules = tuple(
        AclBinding(
            ResourceType.TOPIC,
            "orders",
            PatternType.LITERAL,
            f"User:{name}",
            "*",
            Operation.WRITE,
            Permission.ALLOW,
        )
        for name in "uvw"
    )
    for event, allowed in (AclsAdded(rules), True), (AclsRemoved(rules[:1]), False):
        broker.image.apply(event)
        for listener in broker.listeners:
            listener((event,))
        await asyncio.sleep(0)
        indexed = counting(monkeypatch, RuleIndex, "_update_index")
        assert broker.allows() == allowed
        assert indexed() == 0
