"""Lists the ends of the certificates in the bridges' connection properties."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from rivven.cluster.metadata.mirrors.bridges import Bridges
from rivven.cluster.metadata.service import MetadataService
from rivven.core.credential_expiries import Expiries, Expiry, ExpiryKind
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.features.bridges.credentials import unseal_properties
from rivven.keys.agreed_secret import AgreedSecret
from rivven.tls.expiry_entries import certificate_expiries, certificates_of

CERTIFICATE_PROPERTIES: Final[dict[str, ExpiryKind]] = {
    "ssl.certificate.pem": "certificate",
    "ssl.ca.pem": "authority",
    "https.ca.pem": "authority",
}

_EFFECT: Final = "the bridge cannot connect to its source"


async def bridge_expiries(metadata: MetadataService, secret: AgreedSecret) -> Expiries:
    entries: list[Expiry] = []
    unknown: list[str] = []
    async for bridge in iterate_with_pauses(list(metadata.image.of(Bridges).by_name.values()), 1):
        if bridge.state in ("closing", "promoted"):
            continue
        try:
            entries += _expiries_of_bridge(bridge.name, unseal_properties(bridge, secret.ready))
        except RivvenError:
            unknown.append(f"bridges.{bridge.name}: this node cannot decrypt its certificates, if it has any")
    return Expiries(entries, unknown)


def _expiries_of_bridge(bridge: str, properties: Mapping[str, str]) -> Iterator[Expiry]:
    for name, kind in CERTIFICATE_PROPERTIES.items():
        certificates = certificates_of(properties.get(name, ""))
        yield from certificate_expiries(kind, f"bridges.{bridge}.{name}", certificates, _EFFECT)
