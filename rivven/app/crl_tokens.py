"""Revokes the API tokens that end with their certificate's entry in a revocation list (CRL), also in tenants.

A CRL is one node's file, and a CA drops an entry once the certificate has expired, which a token may outlive.
So the token itself is revoked, in the metadata: that reaches every node, of any release, and lasts. Its
sessions, and the tokens that were derived from it, end with it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

from rivven.app.services import Services
from rivven.audit.events import AuditEvent, in_realm
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.tenants.realms import RealmEvent
from rivven.cluster.metadata.token_records import Token, TokenStored
from rivven.cluster.metadata.tokens import Tokens

_log = logging.getLogger("rivven.auth")


class TokensFollowCrls:
    """Checks all tokens when the lists change, and each token when it is stored. It runs on the event loop.
    Start it once the TLS files are loaded, and before the first login."""

    def __init__(self, s: Services) -> None:
        self._s = s

    def start(self) -> None:
        self._s.tls.lists_changed.append(self._check_all)
        self._s.metadata.on_commit(self._on_metadata_commit)
        self._check_all()

    def _check_all(self) -> None:
        image = self._s.metadata.image
        images = {"": image} | {name: image.realms.images[name] for name in image.realms.tenants}
        self._check((tenant, token) for tenant, each in images.items() for token in each.of(Tokens))

    def _on_metadata_commit(self, events: tuple[Any, ...]) -> None:
        if any(isinstance(event, ImageReplaced) for event in events):
            self._check_all()
        elif stored := list(_stored_tokens(events)):
            self._check(stored)

    def _check(self, tokens: Iterable[tuple[str, Token]]) -> None:
        revoked = cache(self._s.tls.revoked_certificates)
        for tenant, token in tokens:
            origin = token.origin
            if origin is None or origin.kind != "certificate" or token.revoked_at_ms is not None:
                continue
            own = token.certificate_holder == token.owner
            if reason := revoked().reason(origin.issuer, origin.serial, own=own):
                self._revoke(tenant, token, f"made with a certificate: {reason}")

    def _revoke(self, tenant: str, token: Token, reason: str) -> None:
        s = self._s
        holder = s.realms.of(tenant) if tenant else s
        if holder is None or not holder.tokens.owners.revoke_soon(token.token_id):
            return
        _log.warning("revoking API token %s of %s, %s", token.token_id, token.owner, reason)
        node = f"node:{s.metadata.node_id}"
        resource = f"delegation-token:{token.token_id}"
        event = AuditEvent("token_change", "delete", resource, principal=node, reason=reason)
        s.trail.event(in_realm(event, tenant))


def _stored_tokens(events: tuple[Any, ...]) -> Iterator[tuple[str, Token]]:
    """Yields the tokens that a commit has stored, each with its tenant or ""."""
    for event in events:
        tenant, inner = (event.realm, event.event) if isinstance(event, RealmEvent) else ("", event)
        if isinstance(inner, TokenStored):
            yield tenant, inner.token
