"""Who is on the other end of an HTTP connection. Pure.

The listener puts one `HttpPeer` into each request's scope. Headers change it only on a trusted proxy's
connection, where each request gets a peer of its own (`forwarded_headers`).
"""

from __future__ import annotations

from collections.abc import Callable, MutableMapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from rivven.identity.authenticator import Credential
from rivven.types import Principal

Judge = Callable[[Sequence[bytes]], Callable[[], str | None]]
"""Takes a client's certificate chain (DER, leaf first), and returns a check that can be repeated.

The check returns why the chain is no longer trusted, or None.
"""

RevocationCheck = Callable[[Credential], str | None]
"""Returns why a certificate is revoked, or None."""

SCOPE_KEY = "rivven.peer"

ADMIN_LISTENER, REST_LISTENER = "admin", "rest"
"""The names of the HTTP ports in policies and the audit log. The registry's port counts as the first."""


@dataclass(slots=True)
class HttpPeer:
    """One connection: address, whether TLS protects it, and the client certificate (DER) the TLS library has
    verified. `trusted` turns true with the first successful authentication; `still_trusted` says why the
    certificate's chain no longer counts, None while it does. `take_slot` counts the connection for a
    principal, or returns why that principal may have no further one. `proxied` marks the client of one
    request that a trusted proxy has forwarded."""

    host: str
    tls: bool
    certificate: bytes | None = field(default=None, repr=False)
    trusted: bool = False
    still_trusted: Callable[[], str | None] = field(default=lambda: None, repr=False)
    take_slot: Callable[[Principal], str | None] = field(default=lambda _: None, repr=False, compare=False)
    proxied: bool = False
    listener: str = ADMIN_LISTENER
    carries_records: bool = False
    """Whether it has asked for a route of `features.rest`. Such peers leave room for administrators."""
    certificate_credential: Credential | None = field(default=None, repr=False)
    """`certificate` in the form that revocations are matched against."""


def peer_in(scope: MutableMapping[str, Any]) -> HttpPeer:
    """Returns the `HttpPeer` that the listener has put into a request's ASGI scope."""
    peer = scope[SCOPE_KEY]
    assert isinstance(peer, HttpPeer)
    return peer
