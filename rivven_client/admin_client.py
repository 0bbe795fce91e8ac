"""The asyncio `Admin`, which has the calls of the blocking `sync.Admin` as coroutines."""

from __future__ import annotations

from types import TracebackType
from typing import Self, Unpack

from rivven_client.admin.bridges import AwaitedBridgeCalls
from rivven_client.admin.calls import make_async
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

    close = make_async(Blocking.close)
    cluster = make_async(Blocking.cluster)
    unheard_nodes = make_async(Blocking.unheard_nodes)
    topics = make_async(Blocking.topics)
    topic = make_async(Blocking.topic)
    create_topic = make_async(Blocking.create_topic)
    alter_topic = make_async(Blocking.alter_topic)
    add_partitions = make_async(Blocking.add_partitions)
    delete_topic = make_async(Blocking.delete_topic)
    create_cache = make_async(Blocking.create_cache)
    groups = make_async(Blocking.groups)
    group = make_async(Blocking.group)
    group_settings = make_async(Blocking.group_settings)
    alter_group = make_async(Blocking.alter_group)
    reset_group = make_async(Blocking.reset_group)
    delete_group = make_async(Blocking.delete_group)
    rules = make_async(Blocking.rules)
    add_rules = make_async(Blocking.add_rules)
    remove_rules = make_async(Blocking.remove_rules)
    remaining_rights = make_async(Blocking.remaining_rights)
    users = make_async(Blocking.users)
    put_user = make_async(Blocking.put_user)
    delete_user = make_async(Blocking.delete_user)
    clear_refusals = make_async(Blocking.clear_refusals)
    user_rights = make_async(Blocking.user_rights)
    tokens = make_async(Blocking.tokens)
    create_token = make_async(Blocking.create_token)
    rotate_token = make_async(Blocking.rotate_token)
    revoke_token = make_async(Blocking.revoke_token)
    roles = make_async(Blocking.roles)
    create_role = make_async(Blocking.create_role)
    delete_role = make_async(Blocking.delete_role)
    grant = make_async(Blocking.grant)
    revoke = make_async(Blocking.revoke)
    policies = make_async(Blocking.policies)
    keys = make_async(Blocking.keys)
    rotate_key = make_async(Blocking.rotate_key)
    quotas = make_async(Blocking.quotas)
    set_quota = make_async(Blocking.set_quota)
    explain = make_async(Blocking.explain)
    audit = make_async(Blocking.audit)
    audit_report = make_async(Blocking.audit_report)
