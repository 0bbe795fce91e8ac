"""Finds the masks that a change of the data rules removes or weakens ("lifts"). Pure.

Only the rules are compared and no record is read, so any change that might reveal more counts as lifting. A
rule is compared with the rule of the same name: `unmask` is granted by name, so another rule does not replace
it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from msgspec import Struct, structs

from rivven.rules.rule import DataRule, DetectPii, MaskField, TextPattern, Validate
from rivven.types import WILDCARD
from rivven_shared.listing import first_few
from rivven_shared.names import DEAD_LETTERS_PREFIX

NAMES_SHOWN_MAX: Final = 8
"""The most names that a message lists; further names are only counted."""

WOULD_BE_REFUSED: Final = "this would be refused: "
"""Begins the warning in which a dry run gives its refusal. `rivven apply` reads it, also from older nodes."""

_LIFTINGS_EXPLAINED: Final = 5
_STRENGTH: Final = {"warn": 0, "mask": 1, "reject": 2}
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")
_CONTEXT: Final = re.compile(r":\.[^:]*:?")
_COMPARED: Final = frozenset(
    ("when", "fields", "tags", "except_", "patterns", "mask_patterns", "key", "headers", "subjects")
)
"""The settings of a mask that are compared in detail. A change of any other setting counts as lifting the
mask.
"""


class LiftedMask(NamedTuple):
    rule: str
    shows: str
    """A sentence that says which consumers can now see which data, and why."""


class SchemaVerdict(Struct):
    """What a change of schemas would do to the masks."""

    is_protected: bool = False
    """Whether a lifted mask must be named."""
    lifted: list[LiftedMask] = []
    warnings: list[str] = []
    """Which stored records masked readers would no longer get."""
    refusal: str = ""
    logged: list[str] = []
    """The findings for the broker's log. Unlike the others, they name topics that the caller may not know."""


def protect_masks_refusal(lifted: Iterable[LiftedMask], meant: Collection[str]) -> str:
    """Returns why the setting `protect_masks` refuses a change, or "" if the caller has explicitly named each
    mask that the change removes or weakens.
    """
    names = dict.fromkeys(each.rule for each in lifted if each.rule not in meant)
    if WILDCARD in meant or not names:
        return ""
    return (
        "under data_governance.protect_masks, a change must name each mask that it lifts "
        f"(--lift NAME, or `lift` in the request), and this one lifts {', '.join(names)}"
    )


def describe_lifting(lifted: Sequence[LiftedMask]) -> dict[str, list[str]]:
    """Returns the audit details on the masks that a change lifts. Only a few masks are explained, because
    overlong details are dropped.
    """
    if not lifted:
        return {}
    explained = [f"{each.rule}: {each.shows}" for each in lifted[:_LIFTINGS_EXPLAINED]]
    return {"lifted": list(dict.fromkeys(each.rule for each in lifted)), "shows": explained}


def lifted_masks(before: Sequence[DataRule], after: Sequence[DataRule]) -> Iterator[LiftedMask]:
    """One entry for each rule of `before` that hides less in `after`."""
    successors = {rule.name: rule for rule in after}
    for old in before:
        if (new := successors.get(old.name)) != old and (shows := "; ".join(_describe_exposures(old, new))):
            yield LiftedMask(old.name, shows)


def _describe_exposures(old: DataRule, new: DataRule | None) -> Iterator[str]:
    if not (hidden := _hidden_data(old.config)):
        return
    readers = f"readers of {_join_names(old.topics)} newly see"
    if new is None:
        yield f"{readers} {hidden}, because the rule is removed or renamed"
        return
    if type(new.config) is not type(old.config):
        yield f"{readers} {hidden}, because the rule becomes a {type(new.config).__name__}"
        return
    covered = list(new.topics)
    if isinstance(new.config, MaskField) and new.config.when == "read":
        covered += [DEAD_LETTERS_PREFIX + topic for topic in new.topics]
    if dropped := _uncovered_topics(old.topics, covered):
        yield f"readers of {_join_names(dropped)} newly see {hidden}, because the rule no longer covers them"
    shown: list[str] = []
    if isinstance(old.config, MaskField) and isinstance(new.config, MaskField):
        shown = [*_deselected_fields(old.config, new.config), *_weakened_masking(old.config, new.config)]
    elif isinstance(old.config, DetectPii) and isinstance(new.config, DetectPii):
        shown = list(_weakened_detection(old.config, new.config))
    if shown:
        yield f"{readers} {', and '.join(shown)}"


def _hidden_data(config: Validate | MaskField | DetectPii) -> str:
    """Describes the data that a rule hides. Empty for a rule that only validates, or only warns of personal
    data.
    """
    if isinstance(config, Validate):
        return ""
    if isinstance(config, DetectPii):
        return format_list(
            "matches of", [each.name for each, strength in _action_strengths(config) if strength]
        )
    parts = (
        "" if config.except_ is None else "all fields",
        format_list("the fields", config.fields),
        format_list("the fields tagged", config.tags),
        format_list("matches of", [each.name for each in config.patterns]),
    )
    return " and ".join(filter(None, parts))


def _uncovered_topics(old: Sequence[str], new: Sequence[str]) -> list[str]:
    kept, lengths = set(new), {len(topic) - 1 for topic in new if topic.endswith("*")}
    return [
        topic
        for topic in old
        if topic not in kept and not any(topic[:length] + "*" in kept for length in lengths)
    ]


def _deselected_fields(old: MaskField, new: MaskField) -> Iterator[str]:
    if old.when == "read" and new.when == "write":
        yield f"{_hidden_data(old)} in the records that are stored already, which a mask on write leaves"
    if old.when == "write" and new.when == "read":
        yield f"{_hidden_data(old)} if they have unmask, because new records are stored whole"
    if old.except_ is not None and new.except_ is None:
        yield "the fields that only `except` selected"
    elif old.except_ is not None and (excepted := _missing_names(new.except_ or (), old.except_)):
        yield format_list("the excepted fields", excepted)
    if new.except_ == ():  # Everything is selected.
        return
    fields = set(new.fields)
    lost = (
        format_list(
            "the fields", [each for each in old.fields if fields.isdisjoint(_enclosing_fields(each))]
        ),
        format_list("the fields tagged", _missing_names(old.tags, new.tags)),
        format_list(
            "matches of", [each.name for each in old.patterns if not _covers_pattern(new.patterns, each)]
        ),
        format_list("the fields selected by the schemas of", _missing_names(old.subjects, new.subjects)),
    )
    yield from filter(None, lost)


def _enclosing_fields(field: str) -> list[str]:
    """Returns the field names and JSON pointers whose masking would also hide `field`: its own, and those of
    the fields that contain it.
    """
    if not field.startswith("/"):
        return [field]
    steps = field[1:].split("/")
    names = [step for step in steps if step != "*" and "~" not in step and not step.isdigit()]
    return [*names, *accumulate(f"/{step}" for step in steps)]


def _weakened_masking(old: MaskField, new: MaskField) -> Iterator[str]:
    yield from _wider_patterns(old, new)
    if old.key == "token" and new.key == "clear":
        yield "the keys of records"
    elif old.key == "token":
        # A key without a known schema becomes a token as a whole.
        typed = [each for each in _missing_names(new.subjects, old.subjects) if each.endswith("-key")]
        if typed:
            yield format_list("the unselected fields of keys with a schema of", typed)
    # A bare context ends the doubt about ids, under which records were withheld.
    if contexts := [each for each in _missing_names(new.subjects, old.subjects) if _CONTEXT.fullmatch(each)]:
        yield format_list("the records whose ids are now read in the contexts", contexts)
    if headers := _missing_names(new.headers, old.headers):
        yield format_list("the headers", headers)
    for setting in structs.fields(MaskField):
        if setting.name not in _COMPARED and getattr(old, setting.name) != getattr(new, setting.name):
            yield f"what the new `{setting.encode_name}` shows"


def _wider_patterns(old: MaskField, new: MaskField) -> Iterator[str]:
    """Yields the placeholders that reveal more than before. A new entry of `mask_patterns` counts too: its
    field may lie inside a field that was fully masked.
    """
    before, after = (
        {key: set(_PLACEHOLDER.findall(pattern)) for key, pattern in config.mask_patterns.items()}
        for config in (old, new)
    )
    by_any = set[str]().union(*after.values())
    by_tags = set[str]().union(*(after.get(tag, ()) for tag in new.tags))
    for key in before.keys() - after.keys():
        # For a removed entry, another entry's pattern may now apply. An entry without placeholders exists to
        # override the others.
        inherited = by_tags.union(*(after.get(each, ()) for each in _enclosing_fields(key)))
        after[key] = inherited if before[key] else by_any
    for placeholder in sorted(by_any):
        keys = [key for key in after if placeholder in after[key] and placeholder not in before.get(key, ())]
        if keys:
            yield format_list(f"{placeholder} of", sorted(keys))


def _weakened_detection(old: DetectPii, new: DetectPii) -> Iterator[str]:
    now = _action_strengths(new)
    weakened = [
        pattern.name
        for pattern, strength in _action_strengths(old)
        if strength and not _covers_pattern([each for each, other in now if other >= strength], pattern)
    ]
    if weakened:
        yield format_list("new records with matches of", weakened)


def _action_strengths(config: DetectPii) -> list[tuple[TextPattern, int]]:
    actions = {action.severity: _STRENGTH[action.type] for action in config.actions}
    return [(pattern, actions.get(pattern.severity, 0)) for pattern in config.patterns]


def _covers_pattern(patterns: Iterable[TextPattern], old: TextPattern) -> bool:
    """Whether one of `patterns` matches everything that `old` does. The same pattern without its check
    matches more.
    """
    return any(
        (each.name, each.regex) == (old.name, old.regex) and each.check in (old.check, "none")
        for each in patterns
    )


def _missing_names(names: Sequence[str], among: Sequence[str]) -> list[str]:
    there = set(among)
    return [name for name in names if name not in there]


def format_list(what: str, names: Sequence[str]) -> str:
    return f"{what if names[1:] else what.removesuffix('s')} {_join_names(names)}" if names else ""


def _join_names(names: Sequence[str]) -> str:
    return first_few([name[:100] for name in names[:NAMES_SHOWN_MAX]], NAMES_SHOWN_MAX, total=len(names))
