"""Finds the moment of an apply at which its data rules change.

All changes of rules are one revision, but the rest of an apply is not part of it. So that no reader gets what
both the old and the new state keep from it, the rules change:

| if for some topic the new rules | and the run                                 | the rules change |
|---------------------------------|---------------------------------------------|------------------|
| hide more                       | creates topics, grants, or lifts a denial   | before that      |
| hide more                       | registers a schema with a new field         | before that      |
| hide less, or in another way    | registers a schema, which they may rest on  | after that       |
| hide less                       | deletes the topic, or takes access away     | after that       |

A run for which no moment fits is refused. So is one that changes the keys of a compacted topic in two ways,
because the broker's dry runs judge each change against the present state only.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import cached_property

from msgspec import structs

from rivven.cluster.metadata.data_rules import TopicCover
from rivven.cluster.metadata.registry.records import in_context, split_subject
from rivven.rules.rule import DataRule, MaskField, Validate
from rivven.rules.weakened_masks import lifted_masks
from rivven_cli.applying.access import rule_of
from rivven_cli.applying.resources import ApplySite, PlannedChange, ResourceKey
from rivven_cli.applying.subjects import SubjectHandler
from rivven_client.admin import topics

_CONTAINERS = ("tenant", "namespace")


class RuleOrder:
    """Places the changes of rules among the sorted `changes`. Raises ValueError or ClientFailed."""

    def __init__(
        self,
        site: ApplySite,
        changes: Sequence[PlannedChange],
        subjects: SubjectHandler,
        before: Sequence[DataRule],
        after: Sequence[DataRule],
    ) -> None:
        self._site, self._subjects = site, subjects
        self._rules = [each for each in changes if each.key.kind == "rule"]
        self._others = [each for each in changes if each.key.kind != "rule"]
        self._before, self._after = TopicCover(before), TopicCover(after)
        changed = {each.key.name for each in self._rules}
        self._patterns = {
            topic for rule in (*before, *after) if rule.name in changed for topic in rule.topics
        }
        self._schemas = [each for each in self._others if subjects.gains_versions(each)]

    def sort_changes(self, last: Collection[ResourceKey]) -> list[PlannedChange]:
        """Returns all changes in their order. Those in `last` take the caller's own rights away."""
        self._refuse_two_changes_of_keys()
        if not self._rules:
            return self._others
        precedes_schemas = self._must_precede_schemas()
        hidden = sorted(filter(self._hides_more, self._patterns))
        shown = sorted(filter(self._hides_less, self._patterns))
        must_be_early = bool(hidden) and (precedes_schemas or any(map(_opens_a_way, self._others)))
        only_deletes = all(each.wanted is None for each in self._rules)
        if not must_be_early and (shown or only_deletes):
            return self._place_late(last)
        going = [each for each in self._topic_changes() if each.wanted is None]
        going = [each for each in going if self._hides_less(each.key.name)]
        staying = sorted(set(shown) - {each.key.name for each in going})
        if staying and any(_takes_access_away(each) and each.key not in last for each in self._others):
            raise ValueError(
                f"the rules hide more of {hidden[0]} and less of {staying[0]}, and the run both adds"
                " something and takes access away, so in any order somebody could read too much; prune the"
                " users and rights in a run that leaves the rules as they are"
            )
        return self._place_early(going, _CONTAINERS if precedes_schemas else (*_CONTAINERS, "schema"))

    def _place_early(self, going: list[PlannedChange], preceding: Collection[str]) -> list[PlannedChange]:
        first = [each for each in self._others if each.wanted and each.key.kind in preceding] + going
        keys = {each.key for each in first}
        return [*first, *self._rules, *(each for each in self._others if each.key not in keys)]

    def _place_late(self, last: Collection[ResourceKey]) -> list[PlannedChange]:
        for at, each in enumerate(self._others):
            if each.key in last or (each.wanted is None and each.key.kind in (*_CONTAINERS, "schema")):
                return [*self._others[:at], *self._rules, *self._others[at:]]
        return [*self._others, *self._rules]

    def _hides_less(self, topic: str) -> bool:
        return _has_unmatched(self._before.of(topic), self._after.of(topic))

    def _hides_more(self, topic: str) -> bool:
        old, new = self._before.of(topic), self._after.of(topic)
        validates_more = any(isinstance(rule.config, Validate) and rule not in old for rule in new)
        return validates_more or _has_unmatched(new, old)

    def _topic_changes(self) -> list[PlannedChange]:
        namespace = self._site.namespace
        return [each for each in self._others if (each.key.kind, each.key.realm) == ("topic", namespace)]

    @cached_property
    def _existing_topics(self) -> set[str]:
        return {each.name for each in topics.list_topics(self._site.session.connection)}

    # -- schemas ---------------------------------------------------------------------------------------------

    def _must_precede_schemas(self) -> bool:
        """Otherwise schemas come first, so that the broker compares the new masks with them."""
        waiting, needed = list[tuple[str, str]](), list[tuple[str, str]]()
        for change in self._schemas:
            for topic in self._find_topics_of(change.key.name):
                old, new = _masks(self._before.of(topic)), _masks(self._after.of(topic))
                if _has_unmatched(new, old) and self._subjects.may_add_fields(change):
                    waiting.append((topic, change.key.name))
                if new and _has_unmatched(old, new):
                    needed.append((topic, change.key.name))
        if waiting and needed:
            raise ValueError(
                f"the old masks of {waiting[0][0]} may miss a new field of {waiting[0][1]}, and the new"
                f" masks of {needed[0][0]} may need the new version of {needed[0][1]}, so in any order a"
                " record could stay clear; first apply masks that select both the old and the new fields"
            )
        return bool(waiting)

    def _find_topics_of(self, subject: str) -> list[str]:
        """Returns the topics whose masks may read a subject, except those that this run creates."""
        named = split_subject(subject)[1].rpartition("-")[0]
        found = {named} if named else set()
        is_record_type = not subject.endswith(("-key", "-value")) and not self._subjects.is_referenced(
            subject
        )
        for topic in self._existing_topics:
            rules = (*self._before.of(topic), *self._after.of(topic))
            takes_any_type = is_record_type and not self._subjects.exists(f"{topic}-value")
            if takes_any_type or subject in _listed_subjects(rules):
                found.add(topic)
        return sorted(found - {each.key.name for each in self._topic_changes() if each.before is None})

    # -- keys of compacted topics ----------------------------------------------------------------------------

    def _refuse_two_changes_of_keys(self) -> None:
        compacting = {each.key.name for each in self._topic_changes() if _starts_compacting(each)}
        key_subjects = [each.key.name for each in self._schemas if each.key.name.endswith("-key")]
        with_schemas = {topic for subject in key_subjects for topic in self._find_topics_of(subject)}
        for topic in sorted(compacting | with_schemas):
            old, new = _key_masks(self._before.of(topic)), _key_masks(self._after.of(topic))
            aspects = {
                "its masks on write": old != new,
                "the schema of its keys": topic in with_schemas,
                "cleanup.policy": topic in compacting,
            }
            changed = [name for name, changes in aspects.items() if changes]
            if (old or new) and changed[1:] and self._has_compacted_records(topic, compacting):
                raise ValueError(
                    f"{topic} holds records, and would be compacted with keys that may have two forms, so"
                    f" that a tombstone misses some; change {' and '.join(changed)} in separate runs, each"
                    " of which the broker can judge"
                )

    def _has_compacted_records(self, topic: str, compacting: Collection[str]) -> bool:
        connection = self._site.session.connection
        if topic not in self._existing_topics:
            return False
        if topic not in compacting:
            policy = topics.topic_settings(connection, topic)[1].get("cleanup.policy", "")
            if "compact" not in policy:
                return False
        partitions = topics.describe_partitions(connection, topic)
        return any(each.earliest < each.latest or each.latest < 0 for each in partitions)


def _has_unmatched(rules: Sequence[DataRule], others: Sequence[DataRule]) -> bool:
    """Whether one of a topic's rules hides something that none of the `others` does, whatever their names."""
    for rule in rules:
        twins = [structs.replace(rule, config=other.config) for other in others]
        if any(lifted_masks([rule], [])) and all(any(lifted_masks([rule], [twin])) for twin in twins):
            return True
    return False


def _masks(rules: Iterable[DataRule]) -> list[DataRule]:
    return [rule for rule in rules if isinstance(rule.config, MaskField)]


def _mask_settings(rules: Iterable[DataRule]) -> list[MaskField]:
    return [rule.config for rule in rules if isinstance(rule.config, MaskField)]


def _key_masks(rules: Iterable[DataRule]) -> list[MaskField]:
    return [each for each in _mask_settings(rules) if each.when == "write" and each.key == "token"]


def _listed_subjects(rules: Iterable[DataRule]) -> set[str]:
    return {in_context("", subject) for each in _mask_settings(rules) for subject in each.subjects}


def _starts_compacting(change: PlannedChange) -> bool:
    if change.before is None or change.wanted is None:
        return False
    old, new = (each["config"].get("cleanup.policy", "") for each in (change.before, change.after))
    return "compact" in new and "compact" not in old


def compacts_with_new_key_schema(changes: Sequence[PlannedChange]) -> bool:
    """Whether the rules in force matter to a run that leaves them as they are."""
    has_key_schema = any(each.key.kind == "schema" and each.key.name.endswith("-key") for each in changes)
    return has_key_schema and any(each.key.kind == "topic" and _starts_compacting(each) for each in changes)


def list_uncompacted_topics(changes: Iterable[PlannedChange], namespace: str) -> list[str]:
    """Returns the topics that these changes delete, or give a `cleanup.policy` without compaction."""
    found = []
    for change in changes:
        if (change.key.kind, change.key.realm) == ("topic", namespace) and change.before is not None:
            policy = change.after.get("config", {}).get("cleanup.policy")
            if change.wanted is None or (policy is not None and "compact" not in policy):
                found.append(change.key.name)
    return found


def _opens_a_way(change: PlannedChange) -> bool:
    """Whether records may be written or read after this change that could not be before."""
    if change.wanted is None:
        return change.needs == "denials"
    return change.key.kind not in (*_CONTAINERS, "schema", "quota")


def _takes_access_away(change: PlannedChange) -> bool:
    if change.wanted is not None:
        return False
    if change.key.kind == "acl":
        return rule_of(change.key).permission == "allow"
    return change.key.kind in ("user", "role", "member")
