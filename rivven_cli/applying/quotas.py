"""The `rivven apply` handler for client quotas."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from rivven.cluster.metadata.quotas import QuotaAlteration, QuotaFamily
from rivven_cli.applying.resources import (
    Amount,
    DeclaredResource,
    FileEntry,
    Handler,
    Members,
    PlannedChange,
    ResourceKey,
    parse_amount,
)
from rivven_client.admin import rest


class QuotaFileEntry(FileEntry, frozen=True, kw_only=True):
    entity: dict[str, str | None]
    values: Annotated[dict[str, Amount], Meta(min_length=1)]


class QuotaHandler(Handler):
    kind, section, entry = "quota", "quotas", QuotaFileEntry

    def _key(self, entity: Members) -> ResourceKey:
        return ResourceKey(
            self.kind, self.site.namespace, json.dumps(entity, sort_keys=True, ensure_ascii=False)
        )

    def wanted(self, entry: QuotaFileEntry, folder: Path) -> Iterator[DeclaredResource]:
        values = _parse_quota_values(entry.values)
        QuotaFamily().altered({}, QuotaAlteration(tuple(sorted(entry.entity.items())), tuple(values.items())))
        yield DeclaredResource(self._key(entry.entity), {"values": values})

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        found = rest.list_quotas(self.site.api, realm=self.site.namespace, etags=self.etags)
        return {self._key(each["entity"]): {"values": _parse_quota_values(each["values"])} for each in found}

    def exported(self) -> list[Members]:
        return [{"entity": json.loads(key.name), **members} for key, members in self.present(None).items()]

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        self.site.require(self.site.namespace, "ALTER_CONFIGS")

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], site = changes, self.site
        values = dict.fromkeys((change.before or {}).get("values", ())) | change.after.get("values", {})
        etag = self.etags.get(self.shown(change.key))
        api = site.api.if_absent() if change.before is None else site.api.if_match(etag)
        rest.change_quota(api, json.loads(change.key.name), values, realm=site.namespace)

    def shown(self, key: ResourceKey) -> str:
        entity = json.loads(key.name)
        return ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity.items())


def _parse_quota_values(values: Mapping[str, Amount]) -> Members:
    return {
        name: parse_amount("bytes" if "byte" in name else "", name, value) for name, value in values.items()
    }
