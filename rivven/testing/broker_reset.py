"""Undoes what a test has changed in a broker, using the commands of the broker's own state machines.

`left` reads the snapshots of all metadata families and coordinators, so it also detects kinds of state that
this module cannot undo.

A *family* is one section of the metadata, such as the topics or the ACLs, with its own state and commands.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from rivven.app.groups import GROUP_TOPIC_CONFIGS
from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.audit_trail_hashes import AuditHeads
from rivven.cluster.metadata.bucket_fencing_token import BucketFence
from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.client_metrics import AlterClientMetrics, ClientMetrics
from rivven.cluster.metadata.commands import (
    AlterBrokerConfigs,
    AlterScram,
    AlterTopicConfigs,
    ConfigChange,
    ConfigOperation,
    DeleteTopic,
    PurgeTopic,
    RemoveAcls,
    ScramDeletion,
    StoreScram,
)
from rivven.cluster.metadata.data_rules import DataRules, PutDataRules
from rivven.cluster.metadata.group_configs import AlterGroupConfigs, GroupConfigs
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.image import FAMILIES
from rivven.cluster.metadata.quotas import AlterQuotas, QuotaAlteration, QuotaFamily
from rivven.cluster.metadata.registry.records import ConfigureSubject, DeleteVersions, SetSubjectMode
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import NESTED, InRealm, Namespace, Realms, Tenant
from rivven.cluster.metadata.tokens import RevokeToken, Tokens
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.cluster.metadata.topic_settings import ALWAYS
from rivven.cluster.metadata.topics import BrokerConfigs, Topics
from rivven.cluster.metadata.users import ScramCredentials
from rivven.groups.commands import DeleteGroup, LeaveGroup, ShareRequest
from rivven.groups.groups import GroupMachine
from rivven.groups.service import GroupCoordinator
from rivven.groups.share.commands import LEAVE, Beat
from rivven.machine.runner import Runner
from rivven.protocol.scram import ScramVerifier
from rivven.shards.service import Coordinator
from rivven.transactions.service import TOPIC_CONFIGS, Transactions
from rivven.transactions.state import AbortTransaction, DeleteId, State

_OWN_TOPICS: Mapping[str, Mapping[str, str]] = {
    GROUP_TOPIC: GROUP_TOPIC_CONFIGS,
    TRANSACTION_TOPIC: TOPIC_CONFIGS,
}


def _undo_topics(topics: Topics) -> Iterator[Any]:
    for topic in topics.by_id.values():
        if topic.kept:
            yield PurgeTopic(topic.topic_id, topic.kept.deleted_ms)
        elif not topic.internal:
            yield DeleteTopic(topic.topic_id, despite=ALWAYS)
        elif topic.configs != (first := _OWN_TOPICS.get(topic.name, topic.configs)):
            changes = tuple(ConfigChange(name, ConfigOperation.SET, value) for name, value in first.items())
            yield AlterTopicConfigs(topic.name, changes, replace=True)


def _undo_users(credentials: ScramCredentials) -> Iterator[Any]:
    for event in credentials.events():
        yield AlterScram((ScramDeletion(event.user, event.verifier.mechanism.code),))


def _undo_quotas(quotas: QuotaFamily) -> Iterator[Any]:
    for entity, values in quotas.values.items():
        yield AlterQuotas((QuotaAlteration(entity, tuple((key, None) for key in values)),))


def _undo_subjects(subjects: Subjects) -> Iterator[Any]:
    """Yields the commands that empty the registry, newest versions first, as they refer to older ones.

    Schema ids are not reused, as in every registry."""
    yield from (SetSubjectMode(scope, "") for scope in sorted(subjects.settings))
    yield from (ConfigureSubject(scope, None) for scope in subjects.settings)
    versions = [version for subject in subjects.subjects for version in subjects.versions(subject)]
    for each in sorted(versions, key=lambda version: version.created_ms, reverse=True):
        yield from [] if each.deleted else [DeleteVersions(each.subject, each.version, False)]
        yield DeleteVersions(each.subject, each.version, True)


UNDO_COMMANDS: Mapping[type, Callable[[Any], Iterator[Any]]] = {
    Topics: _undo_topics,
    BrokerConfigs: lambda own: (AlterBrokerConfigs(scope, (), replace=True) for scope in own.by_scope),
    GroupConfigs: lambda own: (AlterGroupConfigs(group, (), replace=True) for group in own.by_group),
    ClientMetrics: lambda own: (AlterClientMetrics(name, (), replace=True) for name in own.by_name),
    Acls: lambda own: (RemoveAcls(event.bindings) for event in own.events()),
    Tokens: lambda own: (RevokeToken(token.token_id) for token in own if token.revoked_at_ms is None),
    ScramCredentials: _undo_users,
    QuotaFamily: _undo_quotas,
    DataRules: lambda own: iter([PutDataRules((), "reset", own.revision)] if own.rules else []),
    Subjects: _undo_subjects,
}
"""For each section of the cluster metadata that clients can change, the function that yields the commands
to restore its initial state."""

_IN_REALMS = (Acls, Tokens, DataRules, Subjects, QuotaFamily)

GOING_ON = (Identifiers, AuditHeads, RemoteFolders, BucketFence)
"""The metadata sections that are never reset: producer ids must not be reused, and the
bucket is not reset.
"""


class Resetting:
    """Resets a broker to the state in which this object was created, just after the broker's start."""

    def __init__(
        self, metadata: MetadataService, groups: GroupCoordinator, transactions: Transactions
    ) -> None:
        self._metadata = metadata
        self._groups = groups
        self._transactions = transactions
        self._first = self._unresettable_state()
        self._kept: dict[str, dict[str, list[ScramVerifier]]] = {}

    def keep_users(self, tenant: str) -> None:
        """Records the tenant's current users as part of the initial state that a reset restores."""
        users = self._metadata.image.realms.images[tenant].of(ScramCredentials)
        self._kept[tenant] = {user: users.verifiers(user) for user in users.users()}
        self._first = self._unresettable_state()

    def _unresettable_state(self) -> dict[type, list[Any]]:
        """The state that only the Admin API changes, and that a reset cannot undo."""
        image = self._metadata.image
        others = [family for family in FAMILIES if family not in (*UNDO_COMMANDS, *GOING_ON, Realms)]
        found: dict[type, list[Any]] = {family: list(image.of(family).events()) for family in others}
        nested = [family for family in NESTED if family not in (*_IN_REALMS, ScramCredentials)]
        found[Realms] = [*image.realms.tenants.values(), *image.realms.namespaces.values()]
        for realm in image.realms.images.values():
            found[Realms] += [event for family in nested for event in realm.of(family).events()]
        return found

    def lasting(self) -> list[str]:
        """The names of the metadata sections whose changes a reset cannot undo."""
        return [
            family.__name__
            for family, now in self._unresettable_state().items()
            if now != self._first[family]
        ]

    def _undo_realms(self) -> Iterator[InRealm]:
        """Yields the commands that reset the content of each tenant and namespace.

        Tenants, namespaces and roles themselves stay: they are Admin API state.
        """
        realms = self._metadata.image.realms
        every: list[Tenant | Namespace] = [*realms.tenants.values(), *realms.namespaces.values()]
        for realm in every:
            image, kept = realms.images[realm.name], self._kept.get(realm.name, {})
            users = image.of(ScramCredentials)
            undone = [each for own in _IN_REALMS for each in UNDO_COMMANDS[own](image.of(own))]
            undone += [each for each in _undo_users(users) if each.deletions[0].user not in kept]
            undone += [
                StoreScram(user, tuple(own)) for user, own in kept.items() if users.verifiers(user) != own
            ]
            yield from (InRealm(realm.name, realm.number, command) for command in undone)

    async def left(self) -> list[str]:
        """The names of the metadata sections and coordinators that differ from their initial state."""
        coordinators: list[Coordinator[Any]] = [self._groups]
        if self._transactions.in_use:
            coordinators.append(await self._transactions.coordinator())
        found = [
            type(coordinator).__name__
            for coordinator in coordinators
            if any(list(machine.snapshot()) for machine in _machines(coordinator))
        ]
        if await self._groups.list_groups():  # A group whose first members still join is not stored.
            found.append(GroupCoordinator.__name__)
        image = self._metadata.image
        found += [family.__name__ for family, undo in UNDO_COMMANDS.items() if any(undo(image.of(family)))]
        found += [Realms.__name__] if any(self._undo_realms()) else []
        return sorted({*found, *self.lasting()})

    async def reset_once(self) -> int:
        """Runs one round of the reset. Returns the number of removed group members. Raises RivvenError.

        Running clients and unfinished transactions may leave work for another round.
        """
        await self._groups.wait_loaded()
        for transaction in await self._transactions.list_transactions():
            if transaction.state is State.ONGOING:
                await self._transactions.submit(AbortTransaction(transaction.transactional_id))
        known = await self._transactions.list_transactions()
        await asyncio.gather(*(self._transactions.submit(DeleteId(each.transactional_id)) for each in known))
        image = self._metadata.image
        commands = [command for family, undo in UNDO_COMMANDS.items() for command in undo(image.of(family))]
        await self._metadata.submit_all([*commands, *self._undo_realms()])
        listed = await self._groups.list_groups()
        return sum(await asyncio.gather(*(self._delete_group(each.group_id) for each in listed)))

    async def _delete_group(self, name: str) -> int:
        machine: GroupMachine = _machines(self._groups)[self._groups.shard_of(name)]
        if shared := machine.share_groups.get(name):
            members = list(shared.members)
            leaving: list[Any] = [ShareRequest(name, Beat(member, LEAVE)) for member in members]
        else:
            classic = machine.group(name, 0)
            group = machine.consumer_groups.get(name) or classic
            members = [*(group.members if group else ()), *(classic.pending if classic else ())]
            leaving = [LeaveGroup(name, tuple((member, None) for member in members))] if members else []
        # Submitted together, so that no member can rejoin before the deletion.
        await asyncio.gather(*map(self._groups.submit, [*leaving, DeleteGroup(name, with_members=True)]))
        return len(members)


def _machines(coordinator: Coordinator[Any]) -> list[Any]:
    """Returns the state machine of each coordinator shard, including its uncommitted changes.

    So members that are still joining a group are seen too.
    """
    runners: list[Runner[Any]] = [shard.runner for _, shard in sorted(coordinator._shards.items())]
    return [runner.deciding for runner in runners]
