"""The end of tenants and namespaces in the metadata machine, and the owners of keys."""

from uuid import uuid4

import pytest

from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, CreateTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.group_configs import AlterGroupConfigs, GroupConfigs
from rivven.cluster.metadata.tenants import deletions
from rivven.cluster.metadata.tenants.deletions import (
    BeginEnding,
    DeleteSomeTopics,
    Endings,
    FinishEnding,
    ReportShards,
    ShardsCleared,
)
from rivven.cluster.metadata.tenants.realms import CreateNamespace, CreateTenant, Tenant
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode
from tests.unit.cluster.metadata.deciding import refusal, restored, run

ACME, PROD = 1, 3
ERASE = BeginEnding("acme", ACME, "user:admin", "5a" * 16)
KEYED = {"encryption.enabled": "true", "encryption.key": "of-acme"}


@pytest.fixture
def machine():
    machine = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
    run(machine, CreateTopic(GROUP_TOPIC, uuid4(), 2, internal=True))
    run(machine, CreateTenant(Tenant("acme", key="of-acme")))
    run(machine, CreateNamespace("acme/prod"))
    run(machine, CreateTenant(Tenant("zeta")))
    run(machine, CreateTopic("@acme/default.2/__rivven_audit", uuid4(), internal=True))
    for name in "@acme/prod.3/orders", "@acme/prod.3/bills", "@zeta/default.5/orders":
        run(machine, CreateTopic(name, uuid4()))
        run(machine, AlterGroupConfigs(name, (ConfigChange("share.auto.offset.reset", 0, "earliest"),)))
    return machine


def clearing(number):
    reports = [ReportShards(ShardsCleared(number, GROUP_TOPIC, (index,))) for index in range(2)]
    return [DeleteSomeTopics(number)] * 3 + reports


def test_every_step_of_ending_a_tenant_may_be_repeated_after_a_restart(machine, monkeypatch):
    monkeypatch.setattr(deletions, "DELETIONS_AT_ONCE", 2)
    monkeypatch.setattr(deletions, "TOPICS_LISTED_MAX", 2)
    order = run(machine, ERASE).order
    assert (len(order.topics), order.topic_count, order.key_names) == (2, 3, ("of-acme",))
    for command in clearing(ACME):
        machine = restored(machine)
        refusal(machine, FinishEnding(ACME), ErrorCode.POLICY_VIOLATION)
        refusal(machine, CreateTopic("@acme/prod.3/late", uuid4()), ErrorCode.POLICY_VIOLATION)
        assert run(machine, BeginEnding("acme", ACME, "user:other", "6b" * 16)).order == order
        run(machine, command)
    run(machine, FinishEnding(ACME))
    image = machine.image
    assert (
        set(image.topics) - {GROUP_TOPIC}
        == set(image.of(GroupConfigs).by_group)
        == {"@zeta/default.5/orders"}
    )
    assert (list(image.realms.tenants), image.of(Endings).by_number) == (["zeta"], {})
    run(machine, CreateTenant(Tenant("acme")))
    for late in (*clearing(ACME), FinishEnding(ACME)):
        run(machine, late)
    refusal(machine, ERASE, ErrorCode.RESOURCE_NOT_FOUND)
    assert image.realms.state_of("acme") == "active"


@pytest.mark.parametrize("erased", [False, True])
def test_key_of_a_deleted_tenant_goes_to_no_other_unless_it_was_erased(machine, erased):
    for command in (ERASE if erased else BeginEnding("acme", ACME), *clearing(ACME), FinishEnding(ACME)):
        run(machine, command)
    machine, heir = restored(machine), CreateTenant(Tenant("heir", key="of-acme"))
    if erased:
        assert run(machine, heir).key == "of-acme"
    else:
        refusal(machine, heir, ErrorCode.DUPLICATE_RESOURCE)


def test_tenant_erasure_may_finish_before_the_deletion_of_its_namespace(machine):
    run(machine, BeginEnding("acme/prod", PROD))
    run(machine, ERASE)
    for command in (*clearing(ACME), FinishEnding(ACME), *clearing(PROD), FinishEnding(PROD)):
        run(machine, command)
    assert not machine.image.of(Endings).by_number


def test_plain_tenant_deletion_cannot_be_turned_into_a_cryptographic_erasure(machine):
    assert "no key" in refusal(machine, BeginEnding("zeta", 4, "", "5a" * 16), ErrorCode.POLICY_VIOLATION)
    run(machine, BeginEnding("acme", ACME))
    assert "being deleted" in refusal(machine, ERASE, ErrorCode.POLICY_VIOLATION)


def test_tenant_kek_is_used_by_all_its_topics_and_refused_for_any_other_topic(machine):
    run(machine, AlterTopicConfigs("@acme/prod.3/orders", (), replace=True))
    assert machine.image.topics["@acme/prod.3/orders"].configs == KEYED
    for name, operation in ("encryption.enabled", 0), ("encryption.key", 1):
        changes = (ConfigChange(name, operation, "false"),)
        refusal(machine, AlterTopicConfigs("@acme/prod.3/orders", changes), ErrorCode.INVALID_CONFIG)
    for name in "roots", "@zeta/default.5/thief":
        command = CreateTopic(name, uuid4(), configs=(("encryption.key", " of-acme"),))
        refusal(machine, command, ErrorCode.INVALID_CONFIG)
