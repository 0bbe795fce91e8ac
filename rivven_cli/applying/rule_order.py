"""Finds the moment of an apply at which its data rules change.

The changes of rules are one revision, but the rest of an apply is not part of it. So that no reader gets what
both the old and the new state keep from it, the rules change:

| if for some topic the new rules | and the run                                 | the rules change |
|---------------------------------|---------------------------------------------|------------------|
| hide more                       | creates topics, grants, or lifts a denial   | before that      |
| hide more                       | registers a schema with a new field         | before that      |
| hide less, or in another way    | registers a schema, which they may rest on  | after that       |
| hide less                       | deletes the topic, or takes access away     | after that       |

If the rules hide both more and less, what must precede them moves to the front. If a schema or a change of
access would have to be on both sides, the old and the new masks are in force together while it is made. Only
there: it takes a second revision. If the masks cannot be combined, a user or role changes in two steps, and
for anything else the run is refused. So is one that changes the keys of a compacted topic in two ways,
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
from rivven_cli.applying.access_changes import AccessChanges, Exposure
from rivven_cli.applying.interim_access import split_access
from rivven_cli.applying.interim_masks import split_changes
from rivven_cli.applying.mask_omissions import where_there_is_a_registry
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
        self._old_rules, self._new_rules = before, after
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
        early_schemas, middle_schemas = self._place_schemas()
        precedes_schemas = any(each not in early_schemas for each in self._schemas)
        going = [each for each in self._topic_changes() if each.wanted is None]
        going = [each for each in going if _list_lifted(self._before, self._after, [each.key.name])]
        staying = self._patterns - {each.key.name for each in going}
        shown = Exposure(self._new_rules, _list_lifted(self._before, self._after, staying))
        hidden = Exposure(self._old_rules, _list_lifted(self._after, self._before, self._patterns))
        access = AccessChanges(self._site, self._others)
        guards_more = bool(hidden.topics) or any(map(self._validates_more, self._patterns))
        opens = (_opens_a_way(each) or access.may_give(each, hidden) for each in self._others)
        must_be_early = precedes_schemas or (guards_more and any(opens))
        only_deletes = all(each.wanted is None for each in self._rules)
        if not must_be_early and (shown.topics or going or only_deletes):
            return self._place_late(last)
        containers = [each for each in self._others if each.wanted and each.key.kind in _CONTAINERS]
        restrictions = self._list_restrictions(access, shown, last)
        giving = [each for each in restrictions if access.may_give(each, hidden)]
        revisions = self._two_revisions if giving or middle_schemas else None
        interim, final = revisions or ([], self._rules)
        later = {each.key: each for each in self._others}
        for each in (*containers, *early_schemas, *going, *middle_schemas, *restrictions):
            del later[each.key]
        second_steps = {}
        for change in () if revisions else giving:
            at = restrictions.index(change)
            restrictions[at], second_steps[change.key] = _split_or_refuse(change, access, shown, hidden)
        if own := next(filter(access.may_take_own_role, restrictions), None):
            raise _refusal(own, shown, "must precede them, but may take your own right to change them")
        # The caller may need a role for the other changes. A user waits for what restricts its new groups.
        roles = [each for key, each in second_steps.items() if key.kind == "role"]
        later |= {key: each for key, each in second_steps.items() if key.kind == "user"}
        first = [*containers, *early_schemas, *going, *interim, *middle_schemas, *restrictions]
        return [*first, *final, *roles, *(later[each.key] for each in self._others if each.key in later)]

    def _list_restrictions(
        self, access: AccessChanges, shown: Exposure, last: Collection[ResourceKey]
    ) -> list[PlannedChange]:
        """Returns the changes of access that must precede the rules, with those that they need."""
        others = [each for each in self._others if each.key not in last]
        taking = {each.key: each for each in others if access.may_take(each, shown)}
        if not taking:
            return []
        joined = {key.name.partition(" ")[0] for key in taking if key.kind == "member"}
        ends_acl = any(key.kind == "acl" and each.wanted is None for key, each in taking.items())

        def is_needed(change: PlannedChange) -> bool:
            """Those changes may also open another topic, so the ACLs that close it must still come first."""
            if change.before is not None:
                return False
            if change.key.kind == "acl":
                return rule_of(change.key).permission == "deny" or (ends_acl and access.is_open_without_acls)
            return change.key.kind == "role" and change.key.name in joined

        return [each for each in others if each.key in taking or is_needed(each)]

    @cached_property
    def _two_revisions(self) -> tuple[list[PlannedChange], list[PlannedChange]] | None:
        """The changes that put the old and the new masks in force together, and those that end the old."""
        if any(map(self._replaces_rule_on_write, self._patterns)):
            return None
        return split_changes(self._rules)

    def _replaces_rule_on_write(self, topic: str) -> bool:
        """Together, the two rules could store records in a form that neither gives them."""
        old, new = (
            {rule.name for rule in _masks(cover.of(topic)) if not _is_on_read(rule)}
            for cover in (self._before, self._after)
        )
        return bool(old - new and new - old)

    def _place_late(self, last: Collection[ResourceKey]) -> list[PlannedChange]:
        for at, each in enumerate(self._others):
            if each.key in last or (each.wanted is None and each.key.kind in (*_CONTAINERS, "schema")):
                return [*self._others[:at], *self._rules, *self._others[at:]]
        return [*self._others, *self._rules]

    def _validates_more(self, topic: str) -> bool:
        old = self._before.of(topic)
        return any(isinstance(rule.config, Validate) and rule not in old for rule in self._after.of(topic))

    def _topic_changes(self) -> list[PlannedChange]:
        namespace = self._site.namespace
        return [each for each in self._others if (each.key.kind, each.key.realm) == ("topic", namespace)]

    @cached_property
    def _existing_topics(self) -> set[str]:
        return {each.name for each in topics.list_topics(self._site.session.connection)}

    # -- schemas ---------------------------------------------------------------------------------------------

    def _place_schemas(self) -> tuple[list[PlannedChange], list[PlannedChange]]:
        """Returns the changes of subjects that precede the rules, and those between their two revisions.

        Unless one must wait for the rules, all precede them, and the broker compares the masks with them.
        """
        waiting, needed = dict[str, str](), dict[str, str]()
        for change in self._schemas:
            for topic in self._find_topics_of(change.key.name):
                old, new = _masks(self._before.of(topic)), _masks(self._after.of(topic))
                if _has_unmatched(new, old) and self._subjects.may_add_fields(change):
                    waiting.setdefault(change.key.name, topic)
                if new and _has_unmatched(old, new) and self._may_select_more_with(change, new):
                    needed.setdefault(change.key.name, topic)
        changes = [each for each in self._others if each.wanted and each.key.kind == "schema"]
        if not waiting:
            return changes, []
        early = set[str]()
        for subject, topic in needed.items():
            early |= self._subjects.list_prerequisites(subject) | {subject}
            if both := sorted(early & waiting.keys()):
                if self._two_revisions:
                    return [], changes
                raise ValueError(
                    f"the old masks of {waiting[both[0]]} may miss a new field of {both[0]}, and the new"
                    f" masks of {topic} may need the new version of {subject}, so in any order a"
                    " record could stay clear; first apply masks that select both the old and the new fields"
                )
        return [each for each in changes if each.key.name in early], []

    def _may_select_more_with(self, change: PlannedChange, masks: Sequence[DataRule]) -> bool:
        """Whether a new version may make these masks select a field in records of the earlier versions."""
        return any(each.tags for each in _mask_settings(masks)) or self._subjects.may_rename_fields(change)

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
                "its masks on write": old != new and self._may_store_other_keys(topic, old, new),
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

    def _may_store_other_keys(self, topic: str, old: list[MaskField], new: list[MaskField]) -> bool:
        """Without a schema, a key becomes a token as a whole, whichever fields a mask selects."""
        listed = [subject for each in (*old, *new) for subject in each.subjects if subject.endswith("-key")]
        if listed or self._subjects.exists(f"{topic}-key") or f"{topic}-key" in self._stored_subjects:
            return True
        return {each.token_domain for each in old} != {each.token_domain for each in new}

    @cached_property
    def _stored_subjects(self) -> set[str]:
        """With the deleted ones, whose schemas masks still read."""
        with where_there_is_a_registry():
            return set(self._site.session.registry.subjects(deleted=True))
        return set()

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


def _split_or_refuse(
    change: PlannedChange, access: AccessChanges, shown: Exposure, hidden: Exposure
) -> tuple[PlannedChange, PlannedChange]:
    """Returns the step of a change that precedes the rules, and the one that follows them."""
    if steps := split_access(change):
        first, second = steps
        opens_early = access.may_give(first, hidden) or access.may_end_denial(first)
        if not opens_early and not access.may_take(second, shown):
            return steps
    why = f"may both give access to {hidden.topics[0]} and take it from {shown.topics[0]}"
    raise _refusal(change, shown, why)


def _refusal(change: PlannedChange, shown: Exposure, why: str) -> ValueError:
    named = f"{change.key.kind} {change.key.name}" if change.key.kind != "acl" else "an ACL"
    return ValueError(
        f"the rules hide more of some data and less of {shown.topics[0]}, and the change of {named}"
        f" {why}; take access away first, in a run that leaves the rules as they are"
    )


def _list_lifted(old: TopicCover, new: TopicCover, topics: Iterable[str]) -> list[tuple[str, str]]:
    """Returns the name of each rule that hides less of a topic in `new`, with that topic."""
    found = []
    for topic in topics:
        successors = new.of(topic)
        for rule in old.of(topic):
            # Nobody may unmask what is masked on write, so there any rule can stand in.
            is_on_read = _is_on_read(rule)
            if _has_unmatched([rule], [e for e in successors if e.name == rule.name or not is_on_read]):
                found.append((rule.name, topic))
    return found


def _has_unmatched(rules: Sequence[DataRule], others: Sequence[DataRule]) -> bool:
    """Whether one of a topic's rules hides something that none of the `others` does, whatever their names."""
    for rule in rules:
        twins = [structs.replace(rule, config=other.config) for other in others]
        if any(lifted_masks([rule], [])) and all(any(lifted_masks([rule], [twin])) for twin in twins):
            return True
    return False


def _is_on_read(rule: DataRule) -> bool:
    return isinstance(rule.config, MaskField) and rule.config.when == "read"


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
