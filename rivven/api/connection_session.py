"""The state of a connection: its listener, its peer and, once authenticated, its principal.

One `Session` lives as long as its connection. It holds state and answers questions; the SASL decisions are
taken in `identity`, the closing of sockets in `server`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from rivven.api.client_metrics.client_subscription import ClientInstance
from rivven.api.fast_paths import Prepared
from rivven.api.fetch_quota import ThrottledFetch, Turns
from rivven.api.memory_budget import Lease
from rivven.api.produce_charges import ProduceAccount
from rivven.identity.authenticator import NO_CREDENTIAL, Authenticated, Credential
from rivven.identity.sasl import SaslExchange
from rivven.identity.sessions import Refusal, Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.quotas import RateBucket
from rivven.text import truncate_text
from rivven.types import ANONYMOUS, Principal

CLIENT_ID_CHARACTERS_MAX = 256
"""The longest id that a quota can name. Kafka allows 32 KiB, which quotas and audit counters would otherwise
keep in memory for each client id."""

_LABEL = re.compile(r"([a-z0-9]+(?:-[a-z0-9]+)*)--([a-z0-9]+(?:-[a-z0-9]+)*)\.")


@dataclass(frozen=True, slots=True)
class ListenerFacts:
    """The facts of a listener that requests can see: name, protocol and the address clients are told."""

    name: str
    tls: bool
    sasl: bool
    advertised_host: str
    advertised_port: int
    namespace: str = ""
    """The only tenant or namespace that can log in on this listener; empty if there is no
    such restriction.
    """
    by_server_name: bool = False
    label: str = ""
    """The prefix of every advertised host name. A namespace's session has a copy with its own prefix."""


@dataclass(slots=True, eq=False)
class Session:
    """The state of one client connection, above all its identity. `subject` is None until authentication has
    succeeded.

    From then on it is among the live `sessions`, which may end it. `connected_at_ms` is wall-clock time.
    """

    listener: ListenerFacts
    host: str
    exchange: SaslExchange | None
    sessions: Sessions = field(default_factory=Sessions)
    connected_at_ms: int = 0
    subject: Subject | None = None
    now_ms: Callable[[], int] = lambda: sys.maxsize
    """The clock for expiry times (see `use_clock`). Without one, anything that can expire has expired."""
    expires_at_ms: int | None = None
    """When the identity expires, by the clock as it was at the login."""
    renew_by_ms: int | None = None
    """The deadline for a new login. It ignores a client certificate, which a login cannot renew."""
    credential: Credential = NO_CREDENTIAL
    certificate: Credential | None = None
    """The client certificate of the TLS connection, when SASL says who the client is."""
    certificate_expires_at_ms: int | None = None
    still_trusted: Callable[[], str | None] = lambda: None
    """Returns why the client certificate is no longer trusted, or None if it is trusted or absent."""
    client_software: str = ""
    closing: str = ""
    """The reason why the connection must close once its pending responses are sent.

    It is empty while the connection may stay open.
    """
    over_quota: bool = False
    """Whether the connection is closing because of a tenant's quota.

    The client is told that reason at its login.
    """
    ended: bool = False
    """Whether the session's identity was revoked.

    Even a connection that is already closing must then hurry.
    """
    closer: Callable[[str], None] | None = None
    """The callback that tells the connection that its session has ended."""
    mute: Callable[[int], None] | None = None
    """A callback that stops reading from the connection for some milliseconds, once it has begun."""
    overlap: Callable[[], None] = lambda: None
    """A callback by which a long Produce says that its appends have begun, so the next request may start."""
    take_slot: Callable[[Session, Principal], str | None] | None = None
    """A callback that counts the connection against its principal's limit on connections.

    It returns the reason if that limit is reached, or else None.
    """
    port: int = 0
    spans_from_bytes: int = sys.maxsize
    """The response size from which records may be sent straight from log files (`log.file_spans`).

    Only connections with a socket can send them so.
    """
    awaits_bucket: bool = False
    """Whether a fetch blocks on bucket reads. The console would take an empty response for the log's end."""
    may_overdraw_fetch_quota: bool = False
    """Whether a fetch is not emptied by a client's or a topic's quota, for the same reason."""
    named_realm: str = ""
    """The namespace that the client has selected by its TLS server name (SNI)."""
    asked_in_vain: tuple[int, int] = (0, 0)
    """Since when, and how often, the client has asked for partition leaders while this node is cut off from
    the cluster (see `topology`).
    """
    offsets_committed_at: float | None = None
    """When, by the event loop's clock, the client last committed offsets in a transaction here, so that it
    has cached this node as its group's coordinator. None once it was told otherwise (see
    `app/coordinator_handover`).
    """
    client_instance: ClientInstance | None = None
    prepared: Prepared | None = None
    buckets: dict[str, tuple[object, Sequence[RateBucket]]] = field(default_factory=dict)
    """For each kind of charge, the quota token buckets of the connection's last one, with the key that
    `Throttling` found them by.
    """
    produce_account: ProduceAccount | None = None
    """The memory of this connection's Produce requests. The first one opens the account."""
    frame_lease: Lease | None = None
    """The lease of the frame that `Dispatch.serve` is given, if it has one. A Produce holds it too."""
    may_postpone_produce: bool = True
    """Whether the next Produce may be postponed for its user's quota. Only a connection's first may."""
    fetch_turns: Turns | None = None
    """When this connection may next fetch under each overdrawn quota: see `api.fetch_quota`."""
    throttled_fetch: ThrottledFetch | None = None
    topics: dict[str, Any] = field(default_factory=dict)
    """The session's `TopicHandle`s by name. The type is Any, because that module imports this one."""
    last_fetch: Any = None
    """The `FetchSession` that the broker keeps for this connection's Fetch requests that use no fetch
    session.

    It closes with the connection.
    """
    detached: bool = False
    """Whether the connection has closed. A request that is still running must then prepare nothing."""
    id: str = field(init=False)

    def __post_init__(self) -> None:
        self.id = self.sessions.new_id()

    @property
    def authenticated(self) -> bool:
        return self.subject is not None

    @property
    def expects_raw_token(self) -> bool:
        """Whether the next frame is a bare SASL token without a Kafka header, as after SaslHandshake v0."""
        return self.exchange is not None and self.exchange.raw_tokens

    def subject_of(self, client_id: str) -> Subject | None:
        """Returns the subject to authorise for this session's requests that state `client_id`."""
        if len(client_id) > CLIENT_ID_CHARACTERS_MAX:
            client_id = truncate_text(client_id, CLIENT_ID_CHARACTERS_MAX)
        subject = self.subject
        if subject is not None and subject.client_id != client_id:
            subject = self.subject = replace(subject, client_id=client_id)
        return subject

    def apply_server_name(self, name: str) -> None:
        """Selects the session's namespace by the TLS server name (SNI): ``prod--acme.example.com`` selects
        `acme/prod`.

        A host name of any other form selects nothing.
        """
        name, listener = name.lower(), self.listener
        found = _LABEL.match(name)
        if found is None or name == listener.advertised_host.lower():
            return
        self.named_realm = f"{found[2]}/{found[1]}"
        if listener.namespace not in ("", self.named_realm):
            self.closing = f"the server name selects another namespace than {listener.namespace}"
            self.refuse("unknown", self.closing)
        elif self.exchange is not None:
            self.exchange.selected = self.named_realm

    def use_clock(self, now_ms: Callable[[], int]) -> None:
        """Set the session's clock before a login.

        `now_ms` starts from the wall clock and advances steadily, so that setting the wall clock neither
        shortens nor extends the session.
        """
        if self.certificate_expires_at_ms is not None:
            self.certificate_expires_at_ms += now_ms() - self.now_ms()
        self.now_ms = now_ms

    @property
    def is_login_expired(self) -> bool:
        """Whether the session's login has expired."""
        return self.expires_at_ms is not None and self.expired(self.now_ms())

    def expired(self, now_ms: int) -> bool:
        """Whether the identity has expired (KIP-368), so that only a SASL request is allowed."""
        return self.expires_at_ms is not None and now_ms >= self.expires_at_ms

    def lifetime_ms(self, now_ms: int) -> int:
        """What SaslAuthenticate v1+ tells the client: milliseconds left for a new login, 0 = none is needed.

        A certificate's expiry is left out, or clients would keep logging in shortly before it, in vain.
        """
        return 0 if self.renew_by_ms is None else max(1, self.renew_by_ms - now_ms)

    @property
    def credentials(self) -> tuple[Credential, ...]:
        """The credentials that the identity depends on."""
        if self.certificate is None:
            return (self.credential,)
        return (self.credential, self.certificate)

    def end(self, reason: str) -> None:
        """End the session: take no more requests, send the answers in flight, and close
        (`identity.sessions`).
        """
        if self.ended:
            return
        self.ended = True
        self.closing = self.closing or reason
        if self.closer is not None:
            self.closer(reason)

    def detach(self) -> None:
        """Drop the callbacks and caches of a connection that has closed.

        They lead back to the connection or to this session, so only the garbage collector could free either.
        The session itself may live on: a task or timer that began in a request keeps that request's context.
        """
        self.detached = True
        self.closer = self.mute = None
        self.overlap = lambda: None
        self.take_slot = None  # A login that is still running must not take a slot.
        self.prepared = None
        self.topics.clear()
        if self.produce_account is not None:
            self.produce_account.close()
        if self.last_fetch is not None:
            self.last_fetch.close()

    def refuse(self, mechanism: str, reason: str, realm: str = "") -> None:
        """Report a failed login. `reason` is for the operator."""
        realm = realm or ("" if self.exchange is None else self.exchange.realm)
        refusal = Refusal(self.id, self.host, self.listener.name, mechanism, reason, self.subject, realm)
        self.sessions.refused(refusal)

    def set_identity(self, identity: Authenticated, mechanism: str) -> None:
        """Set the session's identity after a login or re-authentication, and register it
        as a live session.
        """
        self.subject = Subject(
            principal=identity.principal,
            host=self.host,
            listener=self.listener.name,
            groups=identity.groups,
            mechanism=mechanism,
            tls=self.listener.tls,
            scope=identity.scope,
            token_id=identity.credential.token_id,
            owner_groups=identity.owner_groups,
        )
        if self.listener.by_server_name and identity.principal.realm:
            tenant, _, namespace = identity.principal.realm.partition("/")
            self.listener = replace(self.listener, label=f"{namespace}--{tenant}.")
        ends = [end for end in (identity.expires_at_ms, self.certificate_expires_at_ms) if end is not None]
        self.expires_at_ms = min(ends, default=None)
        self.renew_by_ms = identity.expires_at_ms
        self.credential = identity.credential
        self.sessions.add(self)
        if self.take_slot is not None and (refusal := self.take_slot(self, identity.principal)):
            self.closing = self.closing or refusal  # Clients retry after this, but not after a failed login.

    def become_anonymous(self) -> None:
        """Gives the session the identity ``User:ANONYMOUS`` in the listener's namespace, as on a listener
        without SASL.
        """
        self.set_identity(Authenticated(replace(ANONYMOUS, realm=self.listener.namespace)), "none")
