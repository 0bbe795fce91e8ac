"""A route of the Admin API: its method, path, reach, rule, request and answer models, and audit event. Pure.

The rules are those of `api.rules`, and the gate applies them. A part of the broker adds its routes here or in
its feature's folder, with ``def routes(...) -> list[Route]``, and one line in `app.routes`.
A row that tenants may use says `in_realms`; `places` finds the realm of a request.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from rivven.api.rules import Filter, Open, Permission, Reach, Self_
from rivven.api.session import Session
from rivven.audit.events import Fact
from rivven.http.admin.problems import Problem
from rivven.identity.authenticator import Authenticated
from rivven.rights.access import Access
from rivven.rights.authorizer import Subject
from rivven.types import CLUSTER_NAME, Operation, ResourceType

if TYPE_CHECKING:
    from rivven.api.realms import Realm
    from rivven.protocol.namespaces import Translation

Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE"]

UNSAFE: frozenset[str] = frozenset({"POST", "PUT", "PATCH", "DELETE"})
"""Methods that change something: they need application/json, and their rows an audit event."""

_PATH = re.compile(r"(?:/(?:[a-z0-9.-]+|\{[a-z_]+\}))+")
_PARAMETER = re.compile(r"\{([a-z_]+)\}")


class Input(BaseModel):
    """A JSON body: what it does not name is refused, and values are not repeated in errors."""

    model_config = ConfigDict(extra="forbid", hide_input_in_errors=True)


def of_tenants(description: str) -> Any:
    """A field of an answer that is left out where it is empty, as it is in the root."""
    return Field(default="", description=description, exclude_if=lambda value: not value)


@dataclass(frozen=True, slots=True)
class Media:
    """An answer that is not JSON of a model: its content type."""

    content_type: str


@dataclass(frozen=True, slots=True)
class Raw:
    """What a handler of a `Media` route returns."""

    body: bytes = field(repr=False)
    status: int = 200


@dataclass(slots=True)
class AdminRequest:
    """A request that passed the checks of its row, with its caller and its data."""

    subject: Subject
    identity: Authenticated
    access: Access
    path: Mapping[str, str]
    now_ms: int
    request_id: str
    query: Any = None
    """The row's `query` model, validated; None when it has none."""
    body: Any = None
    """The row's `request` model, validated; None when it has none."""
    made: str = ""
    """The generated name of what a handler created, for the audit log (``delegation-token:id``)."""
    outcome: Mapping[str, Fact] = field(default_factory=dict)
    """What a handler has found out, for the `facts` of its result."""
    session: Session | None = None
    """The browser's session, in a request of the console."""
    unheard: Sequence[int] = ()
    """After a row that `revokes`, the nodes that have not heard of it."""
    realm: Realm | None = None
    """Where a row `in_realms` acts, and None in the root. A row whose reach is the tenant gets the tenant."""
    chosen: str = ""
    """The name of the realm that the path or the login chose. It is `realm` or one of its namespaces."""
    translation: Translation | None = None
    """The names of the caller's topics, groups and transactional ids; None while there is no tenant."""

    @property
    def prefix(self) -> str:
        """What the stored names of the caller's namespace begin with."""
        return "" if self.translation is None else self.translation.prefix

    def owns(self, stored: str) -> bool:
        """Whether a stored name is of the caller's namespace."""
        return self.translation is None or self.translation.owns(stored)

    def stored(self, name: str) -> str:
        """The caller's name of a group or transactional id, as the broker knows it."""
        return name if self.translation is None else self.translation.stored(name)

    def local(self, stored: str) -> str:
        """The reverse of `stored`."""
        return stored if self.translation is None else self.translation.local(stored)

    def require(self, operation: Operation, resource_type: ResourceType, name: str = CLUSTER_NAME) -> None:
        """For rows of kind `Filter`: raises the 403 problem unless the caller may."""
        if not self.access.allowed(operation, resource_type, name):
            raise denied()


Handler = Callable[[AdminRequest], Awaitable[BaseModel | Raw | None]]


@dataclass(frozen=True, slots=True)
class Route:
    """One row. `audited` is the audit event's type, required for unsafe methods. `target` names what is
    changed, with path parameters in braces (``user:{name}``); `names` takes it from the body instead. `facts`
    selects what the audit log records of a body, and must leave out secrets."""

    method: Method
    path: str
    reach: Reach
    permission: Permission | Open | Self_ | Filter
    handler: Handler
    summary: str
    response: type[BaseModel] | Media | None = None
    request: type[BaseModel] | None = None
    query: type[BaseModel] | None = None
    status: int = 200
    audited: str | None = None
    target: str = "cluster"
    names: Callable[[AdminRequest], str] | None = None
    facts: Callable[[AdminRequest], Mapping[str, Fact]] | None = None
    concerns: Callable[[AdminRequest], str] | None = None
    """The tenant or namespace whose trail also gets the events, if the caller is of the root."""
    relayed: bool = False
    """The handler acts only through Kafka requests, which are audited in place of the route."""
    only_asks: bool = False
    """It has a body but changes nothing, so it needs no audit event."""
    revokes: bool = False
    """It can take a credential or a right away, so its answer names the nodes that have not heard of it."""
    raw_body: bool = False
    """The body has any content type, and the handler gets its bytes."""
    reads_body: bool = False
    """The handler gets a function that reads the raw body, so that it bounds memory and audits a refusal."""
    invited: bool = False
    """The one login is the invitation of the tenant that the path names."""
    optional_body: bool = False
    """Without a body, the handler gets None."""
    oauth_form: bool = False
    """The body is OAuth's form, which holds the credential. The handler gets an `oauth.TokenForm`."""
    in_realms: bool = False
    """The handler acts on `AdminRequest.realm`. A row without this refuses the principals of tenants."""
    operator: Permission | None = None
    """What a principal of the root needs there to use the row in a tenant. Without it, nothing is enough."""
    for_tenant: Literal["itself", "default", "default unless named", "all"] = "itself"
    """What a tenant stands for, if the reach is a namespace. With `all`, the handler asks in each namespace,
    and a token for one of them gets that one."""

    def __post_init__(self) -> None:
        if not _PATH.fullmatch(self.path):
            raise ValueError(f"{self.path!r} is not a path of lower case words and {{parameters}}")
        if (self.reach is Reach.OPEN) != isinstance(self.permission, Open):
            raise ValueError(f"{self.method} {self.path}: the reach OPEN and the rule `Open` go together")
        if (self.method in UNSAFE) != (self.audited is not None or self.relayed or self.only_asks):
            raise ValueError(f"{self.method} {self.path}: `audited` goes with methods that change something")
        if self.request is not None and self.method not in UNSAFE:
            raise ValueError(f"{self.method} {self.path}: {self.method} has no body")
        if self.request is not None and self.facts is None and not self.relayed:
            raise ValueError(f"{self.method} {self.path}: `facts` says what the audit log hears of a body")
        if (self.response is None) != (self.status == 204):
            raise ValueError(f"{self.method} {self.path}: status 204 and no response go together")
        if self.in_realms and self.reach in (Reach.OPEN, Reach.OPERATOR):
            raise ValueError(f"{self.method} {self.path}: the reach {self.reach.name} has no realm")
        named = self.permission.name if isinstance(self.permission, Permission) else ""
        missing = set(_PARAMETER.findall(named + self.target)) - set(self.parameters)
        if missing:
            raise ValueError(f"{self.method} {self.path}: no parameter {min(missing)}")

    @property
    def parameters(self) -> tuple[str, ...]:
        """The names of the path's parameters."""
        return tuple(_PARAMETER.findall(self.path))

    def named_target(self, parameters: Mapping[str, str]) -> str:
        """What is changed by a request with these path parameters, for the audit log."""
        return filled(self.target, parameters)


def filled(template: str, parameters: Mapping[str, str]) -> str:
    """`template` with each ``{name}`` replaced by its parameter. Inserted values are not expanded."""
    return _PARAMETER.sub(lambda match: parameters[match.group(1)], template)


def denied() -> Problem:
    """The one answer for everything a caller may not do."""
    return Problem(403, "you are not allowed to do this; the audit log says why")
