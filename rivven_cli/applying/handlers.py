"""The handlers of all resource kinds that `rivven apply` supports."""

from __future__ import annotations

from rivven_cli.applying.access import AclHandler, MemberHandler, RoleHandler, UserHandler
from rivven_cli.applying.bridges import BridgeHandler
from rivven_cli.applying.queues import QueueHandler
from rivven_cli.applying.quotas import QuotaHandler
from rivven_cli.applying.resources import Handler
from rivven_cli.applying.rules import RuleHandler
from rivven_cli.applying.subjects import SubjectHandler
from rivven_cli.applying.tenants import NamespaceHandler, TenantHandler
from rivven_cli.applying.topics import TopicHandler

HANDLERS: tuple[type[Handler], ...] = (
    TenantHandler,
    NamespaceHandler,
    SubjectHandler,
    RuleHandler,
    AclHandler,
    TopicHandler,
    QueueHandler,
    QuotaHandler,
    RoleHandler,
    MemberHandler,
    UserHandler,
    BridgeHandler,
)
"""The handlers of `rivven apply`, one for each kind of resource.

Resources are created in this order and deleted in reverse. So a topic never exists without its deny ACLs,
nor a user without its quotas. Data rules change in one step, which `rule_order` places.
"""

SECTIONS = {handler.section: handler for handler in HANDLERS if handler.section}
