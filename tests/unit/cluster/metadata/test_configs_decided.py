"""Settings of topics and of the broker: operations, refusals, defaults underneath."""

from __future__ import annotations

from collections.abc import Mapping
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import AlterBrokerConfigs, AlterTopicConfigs, ConfigChange, CreateTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode, RivvenError
from tests.unit.cluster.metadata.controller import decided

SET, DELETE, APPEND, SUBTRACT = range(4)


def do(machine: MetadataMachine, command: object) -> int:
    """Decide and apply; the number of events."""
    return len(decided(machine, command)[1])


@pytest.fixture
def machine() -> MetadataMachine:
    machine = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
    do(machine, CreateTopic("orders", UUID(int=5), configs=(("retention.ms", "1000"),)))
    do(
        machine,
        CreateTopic(
            "__consumer_offsets", UUID(int=6), configs=(("cleanup.policy", "compact"),), internal=True
        ),
    )
    return machine


def configs(machine: MetadataMachine) -> Mapping[str, str]:
    return machine.image.topics["orders"].configs


def alter(*changes: tuple[str, int, str | None], **more: bool) -> AlterTopicConfigs:
    return AlterTopicConfigs("orders", tuple(ConfigChange(*change) for change in changes), **more)


def test_topic_config_supports_set_delete_append_and_subtract(machine: MetadataMachine) -> None:
    do(machine, alter(("retention.ms", SET, "2000"), ("segment.bytes", SET, " 4096 ")))
    assert configs(machine) == {"retention.ms": "2000", "segment.bytes": "4096"}
    do(machine, alter(("retention.ms", DELETE, None)))
    assert configs(machine) == {"segment.bytes": "4096"}
    do(machine, alter(("cleanup.policy", APPEND, "compact")))
    assert configs(machine)["cleanup.policy"] == "delete,compact"  # onto the default
    do(machine, alter(("cleanup.policy", SUBTRACT, "delete")))
    assert configs(machine)["cleanup.policy"] == "compact"


def test_deleting_an_unset_topic_config_changes_nothing(machine: MetadataMachine) -> None:
    """MirrorMaker 2 deletes every setting that has its default at the source, whatever its name."""
    names = ("retention.bytes", "segment.jitter.ms", "no.such")
    assert do(machine, alter(*((name, DELETE, None) for name in names))) == 0
    deletions = tuple(ConfigChange(name, DELETE, None) for name in ("num.partitions", "no.such"))
    assert do(machine, AlterBrokerConfigs("", deletions)) == 0


def test_empty_cleanup_policy_is_stored_as_empty(machine: MetadataMachine) -> None:
    do(machine, alter(("cleanup.policy", SUBTRACT, "delete")))
    assert configs(machine)["cleanup.policy"] == ""
    do(machine, alter(("cleanup.policy", APPEND, "compact")))
    assert configs(machine)["cleanup.policy"] == "compact"
    do(machine, alter(("cleanup.policy", SET, "")))
    assert configs(machine)["cleanup.policy"] == ""


def test_replacing_topic_configs_drops_those_not_named(machine: MetadataMachine) -> None:
    do(machine, alter(("segment.ms", SET, "5"), replace=True))
    assert configs(machine) == {"segment.ms": "5"}
    do(machine, AlterTopicConfigs("orders", (), replace=True))
    assert configs(machine) == {}


def test_unchanged_or_validate_only_config_change_writes_no_journal_entry(machine: MetadataMachine) -> None:
    assert do(machine, alter(("retention.ms", SET, "1000"))) == 0
    assert do(machine, alter(("retention.ms", SET, "3000"), validate_only=True)) == 0
    assert configs(machine) == {"retention.ms": "1000"}


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (AlterTopicConfigs("nothing", ()), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (alter(("retention.ms", SET, None)), ErrorCode.INVALID_REQUEST),
        (alter(("retention.ms", 4, "1")), ErrorCode.INVALID_REQUEST),
        (alter(("retention.ms", SET, "1"), ("retention.ms", DELETE, None)), ErrorCode.INVALID_REQUEST),
        (alter(("no.such", SET, "1")), ErrorCode.INVALID_CONFIG),
        (alter(("retention.ms", APPEND, "1")), ErrorCode.INVALID_CONFIG),
        (alter(("cleanup.policy", APPEND, "shred")), ErrorCode.INVALID_CONFIG),
        (alter(("remote.storage.enable", SET, "true")), ErrorCode.INVALID_CONFIG),
        (alter(("leader.replication.throttled.replicas", SET, "0:1,*")), ErrorCode.INVALID_CONFIG),
        (alter(("preallocate", SET, "true")), ErrorCode.INVALID_CONFIG),
        (
            alter(("max.compaction.lag.ms", SET, "1"), ("min.compaction.lag.ms", SET, "2")),
            ErrorCode.INVALID_CONFIG,
        ),
        (
            AlterTopicConfigs("__consumer_offsets", (ConfigChange("cleanup.policy", SET, "delete"),)),
            ErrorCode.INVALID_CONFIG,
        ),
        (AlterTopicConfigs("__consumer_offsets", (), replace=True), ErrorCode.INVALID_CONFIG),
        (AlterBrokerConfigs("2", ()), ErrorCode.INVALID_REQUEST),
        (AlterBrokerConfigs("", (ConfigChange("num.partitions", SET, "2"),)), ErrorCode.INVALID_REQUEST),
        (AlterBrokerConfigs("", (ConfigChange("no.such", SET, "2"),)), ErrorCode.INVALID_CONFIG),
        (AlterBrokerConfigs("1", (ConfigChange("log.retention.ms", SET, "x"),)), ErrorCode.INVALID_CONFIG),
    ],
)
def test_invalid_config_changes_are_refused(
    machine: MetadataMachine, command: object, code: ErrorCode
) -> None:
    with pytest.raises(RivvenError) as caught:
        machine.decide(command, 1, 0)
    assert caught.value.code is code


def test_internal_topic_accepts_a_config_change_and_keeps_its_cleanup_policy(
    machine: MetadataMachine,
) -> None:
    do(machine, AlterTopicConfigs("__consumer_offsets", (ConfigChange("segment.bytes", SET, "1048576"),)))
    assert machine.image.topics["__consumer_offsets"].configs["cleanup.policy"] == "compact"


def test_broker_defaults_may_not_contradict_a_topics_own_settings(machine: MetadataMachine) -> None:
    do(machine, alter(("min.compaction.lag.ms", SET, "1000")))
    change = ConfigChange("log.cleaner.max.compaction.lag.ms", SET, "999")
    with pytest.raises(RivvenError) as caught:
        machine.decide(AlterBrokerConfigs("", (change,)), 1, 0)
    assert caught.value.code is ErrorCode.INVALID_CONFIG


def test_appending_to_a_broker_list_setting_starts_from_the_config_files_value(
    machine: MetadataMachine,
) -> None:
    do(machine, AlterBrokerConfigs("", (ConfigChange("log.cleanup.policy", APPEND, "compact"),)))
    assert machine.image.broker_configs == {"": {"log.cleanup.policy": "delete,compact"}}
    do(machine, AlterBrokerConfigs("", (ConfigChange("log.cleanup.policy", DELETE, None),)))
    assert machine.image.broker_configs == {}
