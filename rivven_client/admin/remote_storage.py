"""The calls of `Admin` about the bucket of tiered storage and backups."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, make_async, reads
from rivven_client.admin.http import AdminApi

if TYPE_CHECKING:
    from rivven_shared.admin_answers import RemoteVerified

ANSWER_SECONDS = 120.0
"""The timeout of bucket routes, which may wait for a bucket that is down. The broker answers by then."""


def verify_bucket(api: AdminApi, topic: str | None, quick: bool) -> RemoteVerified:
    """Has the broker verify the bucket page by page, and returns the pages' results added together."""
    asked = {"topic": topic, "quick": quick}
    whole: Item = dict(rest.verify_remote(api, body=asked))
    while after := whole.pop("next"):
        part: Item = dict(rest.verify_remote(api, body=asked | {"after": after}))
        whole = {name: whole[name] + part[name] for name in whole} | {"next": part["next"]}
    return cast("RemoteVerified", whole)  # All but `next`, which only the steps need.


class RemoteCalls(Calls):
    def _long_timeout_api(self) -> AdminApi:
        return AdminApi.of(self.connection, max(self.connection.timeout_s, ANSWER_SECONDS)).unhurried()

    @reads
    def remote_status(self) -> Item:
        """Returns the state of the backup in object storage: its `age_seconds`, the key encryption keys
        (`keks`) that a restore needs, the `damage` that would fail it, and the node's `faults`."""
        return dict(rest.remote_status(self._long_timeout_api()))

    @reads
    def verify_remote(self, topic: str | None = None, *, quick: bool = False) -> Item:
        """Have a node read the bucket. The `findings` are missing, altered and unknown objects."""
        return dict(verify_bucket(self._long_timeout_api(), topic, quick))


class AwaitedRemoteCalls:
    remote_status = make_async(RemoteCalls.remote_status)
    verify_remote = make_async(RemoteCalls.verify_remote)
