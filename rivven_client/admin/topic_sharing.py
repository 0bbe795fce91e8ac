"""The calls of `Admin` that share a topic between namespaces. They act in the namespace of the login."""

from __future__ import annotations

from collections.abc import Iterable

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi


def withdraw_export(api: AdminApi, topic: str, to: str) -> None:
    tenant, _, namespace = to.partition("/")
    rest.delete_export(api, topic, tenant, namespace)


class SharingCalls(Calls):
    @reads
    def exports(self) -> list[Item]:
        """The topics that this namespace exports, and to whom."""
        return as_items(rest.list_exports(self.api))

    @changes
    def export_topic(self, topic: str, *, to: str, unmask: Iterable[str] = ()) -> Item:
        """Lets the namespace `to`, such as `zeta/prod`, import a topic.

        The masks named in `unmask` do not apply to its readers.
        """
        rules = [unmask] if isinstance(unmask, str) else list(unmask)
        body = {"topic": topic, "to": to} | ({"unmask": rules} if rules else {})
        return dict(rest.create_export(self.api, body=body))

    @changes
    def withdraw_export(self, topic: str, *, to: str) -> None:
        """Withdraws a topic's export, so that the namespace `to` can no longer read it."""
        withdraw_export(self.api, topic, to)

    @reads
    def imports(self) -> list[Item]:
        """The topics that this namespace imports, and whether each can still be read."""
        return as_items(rest.list_imports(self.api))

    @changes
    def import_topic(self, source: str, *, alias: str | None = None) -> Item:
        """Give an exported topic, such as `acme/prod/orders`, a name in this namespace."""
        return dict(rest.create_import(self.api, source, alias))

    @changes
    def withdraw_import(self, alias: str) -> None:
        """Removes an import and frees its alias. The source topic is not affected."""
        rest.delete_import(self.api, alias)


class AwaitedSharingCalls:
    exports = make_async(SharingCalls.exports)
    export_topic = make_async(SharingCalls.export_topic)
    withdraw_export = make_async(SharingCalls.withdraw_export)
    imports = make_async(SharingCalls.imports)
    import_topic = make_async(SharingCalls.import_topic)
    withdraw_import = make_async(SharingCalls.withdraw_import)
