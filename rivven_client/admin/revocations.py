"""The calls of `Admin` about revoked certificates and JWTs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi

if TYPE_CHECKING:
    from rivven_shared.admin_answers import CreatedRevocation, RevocationInfo


def list_revocations(api: AdminApi) -> list[RevocationInfo]:
    return list(rest.list_revocations(api))


def create_revocation(
    api: AdminApi, kind: str, value: str, **optional: str | int | None
) -> CreatedRevocation:
    return rest.create_revocation(api, body={"kind": kind, "value": value, **optional})


def delete_revocation(api: AdminApi, id_: str) -> None:
    rest.delete_revocation(api, id_)


class RevocationCalls(Calls):
    @reads
    def revocations(self) -> list[Item]:
        """Returns the revocations of certificates and JWTs."""
        return as_items(list_revocations(self.api))

    @changes
    def create_revocation(
        self,
        kind: str,
        value: str,
        *,
        issuer: str = "",
        issued_before_ms: int | None = None,
        reason: str = "",
        forget_after_ms: int | None = None,
    ) -> Item:
        """Revoke a certificate or a JWT; its sessions end. A `warning` says why it may match nothing."""
        times = {"issued_before_ms": issued_before_ms, "forget_after_ms": forget_after_ms}
        return dict(create_revocation(self.api, kind, value, issuer=issuer, reason=reason, **times))

    @changes
    def delete_revocation(self, id_: str) -> None:
        """Remove a revocation, so that its credential is accepted again."""
        delete_revocation(self.api, id_)


class AwaitedRevocationCalls:
    revocations = make_async(RevocationCalls.revocations)
    create_revocation = make_async(RevocationCalls.create_revocation)
    delete_revocation = make_async(RevocationCalls.delete_revocation)
