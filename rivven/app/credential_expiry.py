"""Fills the list of expiries with what the configuration, the metadata and the runners of sources name.

The listeners, the cluster's links, the key provider and the bridges add their own entries.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from rivven.app.services import Services
from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuers
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.transforms import Transforms
from rivven.cluster.node_reports import ListExpiries
from rivven.core.credential_expiries import DAY_MS, Expiries, Expiry
from rivven.core.time_slices import iterate_with_pauses
from rivven.identity.tokens.token_expiry import token_expiry
from rivven.tls.expiry import outgoing_expiries
from rivven.tls.expiry_entries import certificates_of, dated_certificates
from rivven_shared.expiry_notice import notice_for

if TYPE_CHECKING:
    from rivven.telemetry.source_status import SourceBoard

LISTED_MAX: Final = 100
"""Limit (Admin API): API tokens, tenants, or files of source connectors in one answer about
expiries. Refusal: those that are due last are left out."""

_PER_TURN: Final = 256
_SOURCE_EFFECT: Final = "the source connector cannot connect to its database"
_ISSUER_EFFECT: Final = "the tenant's identity provider is not trusted, so its logins fail"


def follow_expiries(s: Services) -> None:
    """Starts the warnings, and answers other nodes' questions."""
    s.expiries.follow("outgoing connections", partial(outgoing_expiries, s.config))
    s.expiries.follow("API tokens", partial(_token_expiries, s))
    s.expiries.follow("tenants' issuers", partial(_issuer_expiries, s))
    s.tasks.spawn(s.expiries.warn_periodically(), "warnings of ends")
    s.questions.add(ListExpiries.answered_by(partial(_answer_peer, s)))


def follow_sources(s: Services, board: SourceBoard) -> None:
    """Lists the certificates that the runners of source connectors report."""
    s.expiries.follow("source connectors", partial(_source_expiries, s, board))


async def _answer_peer(s: Services, asked: ListExpiries) -> Expiries | dict[str, int]:
    if asked.fresh:
        await s.expiries.refresh()
    found = s.expiries.all()
    if asked.whole:
        return found
    files = (entry for entry in found.entries if entry.kind in ("certificate", "authority", "crl"))
    return {entry.name: entry.ends_at_ms for entry in reversed(list(files))}


async def _token_expiries(s: Services) -> Expiries:
    now_ms, image = s.clock.now_ms(), s.metadata.image
    connected = {
        credential.id
        async for session in iterate_with_pauses(list(s.sessions.all()), _PER_TURN)
        for credential in session.credentials
        if credential.kind == "token"
    }
    # A transform never logs in with its deployer's token, but stops with it.
    for each in (image, *image.realms.images.values()):
        connected.update(transform.current.token_id for transform in each.of(Transforms).by_name.values())
    found = []
    for tenant in ["", *_active_tenants(s)]:
        if (own := image.realms.images.get(tenant) if tenant else image) is None:
            continue  # It was dropped meanwhile.
        async for stored in iterate_with_pauses(list(own.of(Tokens)), _PER_TURN):
            # The root's uses are known at once. A tenant's are stored within a minute.
            token = stored if tenant else s.tokens.find(stored.token_id) or stored
            if (entry := token_expiry(token, connected, now_ms, tenant)) is not None:
                found.append(entry)
    return _most_urgent(found)


async def _issuer_expiries(s: Services) -> Expiries:
    realms = s.metadata.image.realms
    bundles = [
        (name, issuer.ca_pem)
        for name in _active_tenants(s)
        for issuer in realms.images[name].of(IdpIssuers).by_name.values()
        if issuer.ca_pem
    ]
    found: list[Expiry] = []
    async for tenant, pem in iterate_with_pauses(bundles, 1):
        ends = [(each.end_ms, each.notice_ms) for each in dated_certificates(certificates_of(pem))]
        found += _tenant_expiries(tenant, "tenants.issuers.ca_pem", ends, _ISSUER_EFFECT, s.clock.now_ms())
    return _most_urgent(found)


async def _source_expiries(s: Services, board: SourceBoard) -> Expiries:
    found: list[Expiry] = []
    for key, ends_ms, lifetimes_ms in board.certificate_expiries():
        ends = {name: (end_ms, notice_for(lifetimes_ms.get(name))) for name, end_ms in ends_ms.items()}
        if tenant := key.realm.partition("/")[0]:
            name = "tenants.sources.tls"
            found += _tenant_expiries(tenant, name, ends.values(), _SOURCE_EFFECT, s.clock.now_ms())
            continue
        for setting, (end_ms, notice_ms) in ends.items():
            found.append(
                Expiry(
                    "authority" if setting == "ca_path" else "certificate",
                    f"sources.tls.{setting}",
                    f"source {key.name}",
                    end_ms,
                    notice_ms,
                    _SOURCE_EFFECT,
                )
            )
    return _most_urgent(found)


def _active_tenants(s: Services) -> list[str]:
    return [name for name, tenant in s.metadata.image.realms.tenants.items() if tenant.state == "active"]


def _tenant_expiries(
    tenant: str, name: str, ends: Iterable[tuple[int, int]], effect: str, now_ms: int
) -> Iterator[Expiry]:
    """The entries of a tenant's certificates, from the end and the notice of each.

    The operator cannot replace them, so an ended one stays only a day.
    """
    for end_ms, notice_ms in ends:
        if end_ms > now_ms - DAY_MS:
            yield Expiry("tenant_certificate", name, "", end_ms, notice_ms, effect, tenant)


def _most_urgent(entries: Iterable[Expiry]) -> Expiries:
    """The entries that are due first, with one for each tenant. Tenants cannot displace the root's."""
    of_root, by_tenant = [], dict[str, Expiry]()
    for entry in entries:
        if entry.tenant:
            by_tenant[entry.tenant] = min(entry, by_tenant.get(entry.tenant, entry), key=_urgency)
        else:
            of_root.append(entry)
    first = partial(heapq.nsmallest, LISTED_MAX, key=_urgency)
    return Expiries([*first(of_root), *first(by_tenant.values())])


def _urgency(entry: Expiry) -> tuple[bool, int]:
    return entry.notice_ms is None, entry.ends_at_ms - (entry.notice_ms or 0)
