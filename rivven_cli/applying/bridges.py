"""Bridges in `rivven apply`. Their credentials lie in a properties file beside the file that names them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from rivven_cli.applying.resources import (
    ApplySite,
    DeclaredResource,
    FileEntry,
    Handler,
    Members,
    PlannedChange,
    ResourceKey,
)
from rivven_cli.output import warn
from rivven_client.admin import bridges, rest
from rivven_client.profile import ProfileError

_FIXED = ("into", "source_region", "target_region")
_MEMBERS = ("topics", "groups", "key_id", *_FIXED)


class BridgeEntry(FileEntry, frozen=True, kw_only=True):
    name: str
    topics: list[str]
    groups: list[str] | None = None
    into: str | None = None
    source_region: str | None = None
    target_region: str | None = None
    key_id: str | None = None
    source_file: str | None = None


def _realm_keys(namespace: str) -> list[ResourceKey]:
    tenant = namespace.partition("/")[0]
    return [ResourceKey("namespace", namespace, namespace), ResourceKey("tenant", tenant, tenant)]


class BridgeHandler(Handler):
    kind, section, entry = "bridge", "bridges", BridgeEntry

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._targets: dict[str, str] = {}
        """The namespace into which each existing bridge copies, also if its entry leaves `into` out."""

    def wanted(self, entry: BridgeEntry, folder: Path) -> Iterator[DeclaredResource]:
        if self.site.tenant:
            raise ValueError("only the operator creates bridges")
        members = entry.given(*_MEMBERS)
        if entry.into and "/" not in entry.into:
            members["into"] += "/default"
        file = folder / (entry.source_file or f"{entry.key_id or entry.name}.properties")
        more: Members = {"file": file}
        if entry.source_file or file.exists():
            try:
                more["properties"] = bridges.source_properties(file)
            except ProfileError as error:
                raise ValueError(str(error)) from None
            members["address"] = more["properties"]["bootstrap.servers"]
        yield DeclaredResource(ResourceKey(self.kind, "", entry.name), members, more=more)

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        """Returns the existing bridges. An export omits the address, which belongs in the properties file."""
        names = (*_MEMBERS, *(("address", "state") if keys else ()))
        every = [] if self.site.tenant else list(rest.list_bridges(self.site.api, etags=self.etags))
        self._targets = {each["name"]: each["into"] for each in every}
        return {
            ResourceKey(self.kind, "", each["name"]): {name: dict(each)[name] for name in names}
            for each in every
            if keys or each["state"] != "promoted"
        }

    def mirrors(self) -> set[str]:
        """Returns the names of the mirror topics of those bridges that do not copy into a tenant."""
        every = rest.list_bridges(self.site.api)
        return {name for each in every if not each["into"] for name in each["mirrors"]}

    def list_needs(self, wanted: DeclaredResource) -> dict[ResourceKey, Members]:
        into = wanted.given.get("into") or self._targets.get(wanted.key.name)
        return super().list_needs(wanted) | {key: {} for key in (_realm_keys(into) if into else ())}

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        self.site.require("")
        if change.wanted is None:
            change.needs, change.note = "bridges", "its mirrors become ordinary topics"
            return
        if change.before is not None and (fixed := [name for name in _FIXED if name in change.differing]):
            raise ValueError(
                f"the bridge's {fixed[0]} is {change.before[fixed[0]] or 'not set'}, and cannot change"
            )
        if "properties" not in change.wanted.more and (change.before is None or "key_id" in change.differing):
            file = change.wanted.more["file"]
            raise ValueError(
                f"the source's address and credentials are missing: write them into {file}"
                " (bootstrap.servers, security.protocol and the login), or name a file with source_file"
            )
        comes = _realm_keys(change.after.get("into", ""))
        if any(key in planned and planned[key].before is None for key in comes):
            change.note = "the source is tried once the namespace exists"
        else:
            change.note = self._send(change, validate_only=True)

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change] = changes
        if change.wanted is None:
            bridges.delete(self.site.api, change.key.name, self.site.session.timeout_s)
        elif (note := self._send(change, validate_only=False)) and note != change.note:
            warn(
                f"the bridge {change.key.name}: {note}"
            )  # The plan could not try the source, or it has changed.

    def _send(self, change: PlannedChange, *, validate_only: bool) -> str:
        """Creates or updates the bridge through the Admin API, and returns the broker's warning."""
        assert change.wanted is not None
        body = {name: value for name, value in change.differing.items() if name != "address"}
        body["validate_only"] = validate_only
        if change.before is None or change.differing.keys() & {"address", "key_id"}:
            body["properties"] = change.wanted.more["properties"]
        if change.before is None:
            return str(rest.create_bridge(self.site.api, body={"name": change.key.name, **body})["note"])
        api = self.site.api.if_match(self.etags.get(change.key.name))
        return str(rest.change_bridge(api, change.key.name, body=body)["note"])
