"""The asyncio `Admin`, which has the calls of the blocking `sync.Admin` as coroutines."""

from __future__ import annotations

from types import TracebackType
from typing import Self, Unpack

from rivven_client.admin.bridges import AwaitedBridgeCalls
from rivven_client.admin.calls import awaited
from rivven_client.admin.data_rules import AwaitedDataRuleCalls
from rivven_client.admin.deleted_topics import AwaitedDeletedTopicCalls
from rivven_client.admin.rbac import AwaitedRbacCalls
from rivven_client.admin.remote_storage import AwaitedRemoteCalls
from rivven_client.admin.revocations import AwaitedRevocationCalls
from rivven_client.admin.sources import AwaitedSourceCalls
from rivven_client.admin.tenants import AwaitedTenantCalls
from rivven_client.admin.topic_sharing import AwaitedSharingCalls
from rivven_client.admin.transforms import AwaitedTransformCalls
from rivven_client.admin.wasm import AwaitedWasmCalls
from rivven_client.administration import Admin as Blocking
from rivven_client.connection import DEFAULT_TIMEOUT_S
from rivven_client.credentials import Login
from rivven_client.erasure.calls import AwaitedErasureCalls
from rivven_client.formats.registry import AwaitedSchemaCalls


class Admin(
    AwaitedBridgeCalls,
    AwaitedDataRuleCalls,
    AwaitedTransformCalls,
    AwaitedSourceCalls,
    AwaitedSchemaCalls,
    AwaitedRevocationCalls,
    AwaitedRbacCalls,
    AwaitedTenantCalls,
    AwaitedSharingCalls,
    AwaitedDeletedTopicCalls,
    AwaitedErasureCalls,
    AwaitedRemoteCalls,
    AwaitedWasmCalls,
):
    """An asyncio client that administers one cluster: its topics, groups, users, ACLs and the rest."""

    def __init__(self, *, timeout_s: float = DEFAULT_TIMEOUT_S, **login: Unpack[Login]) -> None:
        self.blocking = Blocking(timeout_s=timeout_s, **login)
        """The underlying blocking client, which has the same calls and holds the connection."""

    @classmethod
    def over(cls, blocking: Blocking) -> Self:
        """Wraps an existing blocking `Admin`, such as one that retries, in the asyncio interface."""
        made = cls.__new__(cls)
        made.blocking = blocking
        return made

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    close = awaited(Blocking.close)
    cluster = awaited(Blocking.cluster)
    unheard_nodes = awaited(Blocking.unheard_nodes)
    topics = awaited(Blocking.topics)
    topic = awaited(Blocking.topic)
    create_topic = awaited(Blocking.create_topic)
    alter_topic = awaited(Blocking.alter_topic)
    add_partitions = awaited(Blocking.add_partitions)
    delete_topic = awaited(Blocking.delete_topic)
    create_cache = awaited(Blocking.create_cache)
    groups = awaited(Blocking.groups)
    group = awaited(Blocking.group)
    group_settings = awaited(Blocking.group_settings)
    alter_group = awaited(Blocking.alter_group)
    reset_group = awaited(Blocking.reset_group)
    delete_group = awaited(Blocking.delete_group)
    rules = awaited(Blocking.rules)
    add_rules = awaited(Blocking.add_rules)
    remove_rules = awaited(Blocking.remove_rules)
    remaining_rights = awaited(Blocking.remaining_rights)
    users = awaited(Blocking.users)
    put_user = awaited(Blocking.put_user)
    delete_user = awaited(Blocking.delete_user)
    user_rights = awaited(Blocking.user_rights)
    tokens = awaited(Blocking.tokens)
    create_token = awaited(Blocking.create_token)
    rotate_token = awaited(Blocking.rotate_token)
    revoke_token = awaited(Blocking.revoke_token)
    roles = awaited(Blocking.roles)
    create_role = awaited(Blocking.create_role)
    delete_role = awaited(Blocking.delete_role)
    grant = awaited(Blocking.grant)
    revoke = awaited(Blocking.revoke)
    policies = awaited(Blocking.policies)
    keys = awaited(Blocking.keys)
    rotate_key = awaited(Blocking.rotate_key)
    quotas = awaited(Blocking.quotas)
    set_quota = awaited(Blocking.set_quota)
    explain = awaited(Blocking.explain)
    audit = awaited(Blocking.audit)
    audit_report = awaited(Blocking.audit_report)
