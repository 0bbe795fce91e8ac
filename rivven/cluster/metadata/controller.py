"""The metadata state machine.

It dispatches each command to the *family* that decides it: the class that holds one kind of metadata, such as
topics or ACLs.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from rivven.cluster.metadata import records
from rivven.cluster.metadata.bucket_fencing_token import BucketFence
from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.commands import DeleteTopic, PurgeTopic, RestoreTopic
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.erasure_orders import ErasureOrders
from rivven.cluster.metadata.image import FAMILIES, MetadataImage
from rivven.cluster.metadata.mirrors.bridges import Bridges, ForMirror
from rivven.cluster.metadata.mirrors.inherited_rules_cleanup import ended_inheritances
from rivven.cluster.metadata.ownership.cleanup import dropped_labels
from rivven.cluster.metadata.preconditions import Conditional
from rivven.cluster.metadata.tenants.encryption_key_rules import with_tenant_key
from rivven.cluster.metadata.tenants.topics import check_stored_names
from rivven.cluster.metadata.topic_names import ANY_NAME, TopicNameRule
from rivven.machine.state_machine import JournalRecord, Outcome, Wake

_FAMILY_OF_COMMAND = {command: family for family in FAMILIES for command in family.commands}


class MetadataMachine:
    """Decides metadata commands and applies their events. Implements `machine.state_machine.StateMachine`."""

    def __init__(self, broker: EffectiveBrokerConfigs, topic_names: TopicNameRule = ANY_NAME) -> None:
        self.image = MetadataImage(broker, topic_names)

    def decide(self, command: Any, ticket: int | None, now_ms: int) -> Outcome:
        """Returns a command's events and reply. The events include the command's consequences for other kinds
        of metadata.
        """
        if isinstance(command, Wake):
            return Outcome()
        assert ticket is not None
        if isinstance(command, Conditional):
            command.precondition.require(self.image)
            command = command.command
        # A bridge wraps its commands in `ForMirror`. `Bridges.with_follow_up_events` needs that wrapper.
        asked = command
        if isinstance(asked, ForMirror):
            command = asked.command
        family = _FAMILY_OF_COMMAND.get(type(command))
        if family is None:
            raise TypeError(f"{type(command).__name__} is not a metadata command")
        command = with_tenant_key(command, self.image)
        keeps = isinstance(command, DeleteTopic) and command.grace_ms
        if keeps or isinstance(command, RestoreTopic | PurgeTopic):
            from rivven.cluster.metadata import soft_delete  # Only a grace period needs this.

            events, reply = soft_delete.decide(command, self.image, now_ms)
        elif family is ErasureOrders:
            from rivven.cluster.metadata import erasure_rules  # Only a broker that erases needs this.

            events, reply = erasure_rules.decide(command, self.image, now_ms)
        else:
            events, reply = self.image.of(family).decide(command, self.image, now_ms)
        if self.image.of(ErasureOrders).orders:
            from rivven.cluster.metadata import erasure_copy_tracking  # Only a broker that erases needs this.

            events = (*events, *erasure_copy_tracking.note_ending_copiers(events, self.image))
        if keeps:  # A soft delete causes no cleanup until the topic is purged.
            return Outcome(events=events, replies=((ticket, reply),))
        check_stored_names(command, events, reply, self.image)
        # Other families add their consequences, which are committed together with the command's own events.
        events = self.image.of(Bridges).with_follow_up_events(asked, events, self.image, now_ms)
        events = (*events, *self.image.of(RemoteFolders).with_follow_up_events(events, self.image, now_ms))
        events = (*events, *self.image.of(BucketFence).with_follow_up_events(events))
        events = (*events, *ended_inheritances(events, self.image, now_ms))
        return Outcome(events=(*dropped_labels(events, self.image), *events), replies=((ticket, reply),))

    def apply(self, event: Any) -> None:
        self.image.apply(event)

    def snapshot(self) -> Iterable[Any]:
        return self.image.events()

    def encode(self, event: Any) -> JournalRecord:
        return records.encode(event)

    def decode(self, record: JournalRecord) -> Any:
        return records.decode(record)
