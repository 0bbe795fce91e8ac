"""`rivven apply` handlers for client quotas and data rules."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta, msgpack, structs

from rivven.cluster.metadata.quotas import QuotaAlteration, QuotaFamily
from rivven.rules.rule_parser import RuleFault, document_of, parse_rules, patterns_of
from rivven.rules.weakened_masks import lifted_masks
from rivven_cli.applying.resources import (
    Amount,
    ApplySite,
    DeclaredResource,
    FileEntry,
    Handler,
    Members,
    PlannedChange,
    ResourceKey,
    parse_amount,
)
from rivven_cli.output import warn
from rivven_client.admin import rest
from rivven_client.admin.data_rules import is_unknown_field_error, replace_rules
from rivven_client.admin.topics import list_topics
from rivven_client.failures import ClientFailed

if TYPE_CHECKING:
    from rivven_shared.admin_answers import RuleDocument, RulesChanged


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


class RuleFileEntry(FileEntry, frozen=True, kw_only=True):
    name: str
    topics: list[str]
    type: str
    config: dict[str, Any] = {}


class RuleHandler(Handler):
    kind, section, entry, together = "rule", "rules", RuleFileEntry, 1_000

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._revision, self._rules = 0, dict[str, Members]()

    def wanted(self, entry: RuleFileEntry, folder: Path) -> Iterator[DeclaredResource]:
        try:
            [rule] = parse_rules([structs.asdict(entry)])
        except RuleFault as fault:
            raise ValueError(f"{fault.where.removeprefix('rules.0.')}: {fault.reason}") from None
        if patterns := patterns_of(rule):
            from rivven.rules.review import first_unusable

            if unusable := first_unusable(msgpack.encode([patterns])):
                raise ValueError(f"config.patterns: {unusable[1]}")
        members = json.loads(json.dumps(document_of(rule)))
        yield DeclaredResource(ResourceKey(self.kind, self.site.namespace, members.pop("name")), members)

    def present(self, keys: Collection[ResourceKey] | None) -> dict[ResourceKey, Members]:
        found = rest.get_rules(self.site.api, realm=self.site.namespace)
        self._revision = found["revision"]
        self._rules = {each["name"]: _without_name(each) for each in found["rules"]}
        return {ResourceKey(self.kind, self.site.namespace, name): each for name, each in self._rules.items()}

    def exported(self) -> list[Members]:
        """Returns the data rules as file entries, unsorted, because they apply in their stored order."""
        return [{"name": key.name, **members} for key, members in self.present(None).items()]

    def check(self, change: PlannedChange, planned: Mapping[ResourceKey, PlannedChange]) -> None:
        self.site.require(self.site.namespace)
        if change.before is None:
            return
        old, new = (
            [{"name": change.key.name, **each}] if each else [] for each in (change.before, change.after)
        )
        try:
            shows = [each.shows for each in lifted_masks(list(parse_rules(old)), list(parse_rules(new)))]
        except RuleFault:
            shows = ["this version cannot read the rule in force, which may be a mask"]
        if shows:
            change.needs, change.note = "masks", shows[0]

    def make(self, changes: Sequence[PlannedChange]) -> None:
        rules = self._rules_after_changes(changes)
        documents = [{"name": name, **members} for name, members in rules.items()]
        lift = [change.key.name for change in changes if change.needs]  # --allow-delete masks was given.
        answer = replace_rules(self.site.api, documents, self._revision, lift, realm=self.site.namespace)
        self._revision, self._rules = answer["revision"], rules
        _show_warnings(answer)

    def review(self, changes: Sequence[PlannedChange]) -> None:
        """Shows the broker's warnings for all masks, also unchanged ones: schemas or records may be new."""
        documents = [
            {"name": name, **members} for name, members in self._rules_after_changes(changes).items()
        ]
        if any(each["type"] == "MaskField" for each in documents):
            try:
                _show_warnings(
                    replace_rules(self.site.api, documents, None, ["*"], True, self.site.namespace)
                )
            except ClientFailed as failure:  # Planning must work without the right to change rules.
                older = is_unknown_field_error(failure, "dry_run")
                reason = "the node runs an older version" if older else failure.reason
                warn(f"the masks were not compared with their topics: {reason}")

    def _rules_after_changes(self, changes: Sequence[PlannedChange]) -> dict[str, Members]:
        rules = self._rules | {change.key.name: change.after for change in changes}
        return {name: members for name, members in rules.items() if members}


def warn_of_missing_topics(site: ApplySite, wanted: Mapping[ResourceKey, DeclaredResource]) -> None:
    """Warns of each data rule whose topic neither exists nor is in the files.

    If the name is misspelt, the intended topic stays unprotected.
    """
    named = [
        (thing, topic)
        for key, thing in wanted.items()
        if key.kind == "rule"
        for topic in thing.members["topics"]
        if topic != "*" and ResourceKey("topic", key.realm, topic) not in wanted
    ]
    if not named:
        return
    known = {each.name for each in list_topics(site.session.connection, internal=True)}
    known |= {key.name for key in wanted if key.kind == "topic"}
    for thing, topic in named:
        # A name that ends in * is a prefix, for which one matching topic is enough.
        if topic in known or (topic.endswith("*") and any(name.startswith(topic[:-1]) for name in known)):
            continue
        hint = "".join(f"; did you mean {name}?" for name in get_close_matches(topic, known, 1))
        missing = f"there is no topic {topic} in the files, nor one that you may see in the cluster"
        warn(f"{thing.where}: rule {thing.key.name}: {missing}{hint}")


def _without_name(rule: RuleDocument) -> Members:
    return {key: value for key, value in rule.items() if key != "name"}


def _show_warnings(answer: RulesChanged) -> None:
    for warning in answer["warnings"]:
        if not warning.endswith(" yet"):  # See `warn_of_missing_topics`, which knows the files.
            warn(warning)
    for sentence in answer.get("left_out", ()):
        warn(f"warning: {sentence}")
