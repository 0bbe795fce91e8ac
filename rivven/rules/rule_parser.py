"""Parses data rules from their document form, with `name`, `topics`, `type` and `config`. Pure.

Everything is validated here except the regular expressions, which `rules.review` compiles in a worker
process.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct, ValidationError, convert, json, to_builtins

from rivven.config.validation_messages import from_msgspec
from rivven.rules.masks import mask_pattern_problem
from rivven.rules.rule import (
    RULE_PATTERNS_MAX,
    DataRule,
    DetectPii,
    MaskField,
    SeverityAction,
    TextPattern,
    Validate,
)
from rivven.schemas.schema import NESTING_MAX

REGEX_BYTES_MAX = 1_024
"""Limit (Data rules): the `regex` of a pattern, in bytes. Refusal: 422."""

TYPES: Mapping[str, type[Validate | MaskField | DetectPii]] = {
    kind.__name__: kind for kind in (Validate, MaskField, DetectPii)
}

_ENTRIES: Mapping[str, type[Struct]] = {"patterns": TextPattern, "actions": SeverityAction}
_NAME = re.compile(r"[A-Za-z0-9._-]{1,100}")
_TOPICS = re.compile(r"[A-Za-z0-9._-]{1,249}\*?|\*")
_ALWAYS_SHOWN = ("action", "when")


class RuleFault(ValueError):
    """A data rule is invalid. `where` is the path of the invalid key, as in ``rules.1.config.fields``."""

    def __init__(self, where: str, reason: str) -> None:
        super().__init__(f"{where}: {reason}")
        self.where, self.reason = where, reason


def parse_rules(documents: Sequence[Mapping[str, Any]]) -> Iterator[DataRule]:
    """Parse data rules. Each document must have `name`, `topics`, `type` and a mapping `config`. Raises
    RuleFault.
    """
    rules: dict[str, DataRule] = {}
    for position, document in enumerate(documents):
        try:
            rule = _parse_rule(document)
            if rules.setdefault(rule.name, rule) is not rule:
                raise RuleFault("name", "another rule has this name")
        except RuleFault as fault:
            raise RuleFault(f"rules.{position}.{fault.where}", fault.reason) from None
        yield rule


def document_of(rule: DataRule) -> dict[str, Any]:
    """The reverse of `parse_rules`. It leaves out most defaults."""
    config = {name: getattr(rule.config, name) for name in _ALWAYS_SHOWN if hasattr(rule.config, name)}
    config |= to_builtins(rule.config)
    return {"name": rule.name, "topics": list(rule.topics), "type": config.pop("type"), "config": config}


def patterns_of(rule: DataRule) -> tuple[TextPattern, ...]:
    return () if isinstance(rule.config, Validate) else rule.config.patterns


def unused_mask_patterns(config: MaskField) -> list[str]:
    """Returns the keys of `mask_patterns` that name no selected field or pattern. Such a key masks nothing,
    which is easy to overlook.
    """
    if config.tags or config.except_ is not None:
        return []  # Only a schema or a record can tell what these select.
    named = {part for field in config.fields for part in (field, re.split("[/.]", field)[-1])}
    named.update(field.rpartition("/")[2] for field in config.fields)
    named.update(pattern.name for pattern in config.patterns)
    return [key for key in config.mask_patterns if named.isdisjoint((key, *re.split("[/.]", key)))]


def _parse_rule(document: Mapping[str, Any]) -> DataRule:
    if not _NAME.fullmatch(document["name"]):
        raise RuleFault("name", "a rule's name must be up to 100 letters, digits, '.', '_' and '-'")
    if not document["topics"]:
        raise RuleFault("topics", "a rule needs a topic; '*' stands for all")
    for position, topic in enumerate(document["topics"]):
        if not _TOPICS.fullmatch(topic):
            raise RuleFault(
                f"topics.{position}", "a rule's topic must be the name of a topic, a prefix and '*', or '*'"
            )
    if document["type"] not in TYPES:
        raise RuleFault("type", f"the rule's type is unknown; there are {', '.join(TYPES)}")
    rule = DataRule(
        document["name"],
        tuple(document["topics"]),
        _parse_config(TYPES[document["type"]], document["config"]),
    )
    for where, reason in _rule_problems(rule):
        path = f"config.{where}" if where else "config"
        raise RuleFault(path, reason)
    return rule


def _parse_config(
    kind: type[Validate | MaskField | DetectPii], given: Mapping[str, Any]
) -> Validate | MaskField | DetectPii:
    given = dict(given)
    for key in _ENTRIES:
        if isinstance(given.get(key), list) and len(given[key]) > RULE_PATTERNS_MAX:
            raise RuleFault(f"config.{key}", f"a rule may have at most {RULE_PATTERNS_MAX} {key}")
    if isinstance(given.get("patterns"), list):
        given["patterns"] = [{"name": each} if isinstance(each, str) else each for each in given["patterns"]]
    _check_keys("config", kind, given)
    for key, entry in _ENTRIES.items():
        for position, each in enumerate(given[key] if isinstance(given.get(key), list) else ()):
            if isinstance(each, dict):
                _check_keys(f"config.{key}.{position}", entry, each)
    try:
        config: Validate | MaskField | DetectPii = convert(given, kind)
        json.encode(config)
    except UnicodeError:
        raise RuleFault(
            "config", "a text in the rule holds half of a surrogate pair, which is not valid Unicode"
        ) from None
    except ValidationError as error:
        path, reason = from_msgspec(error)
        raise RuleFault(".".join(map(str, ("config", *path))), reason) from None
    return config


def _check_keys(where: str, kind: type[Struct], given: Mapping[str, Any]) -> None:
    known = kind.__struct_encode_fields__
    for key in given:
        if key not in known:
            shown = key[:100].encode(errors="replace").decode()
            raise RuleFault(
                f"{where}.{shown}", f"there is no such key in a rule; the valid keys are {', '.join(known)}"
            )


def _rule_problems(rule: DataRule) -> Iterator[tuple[str, str]]:
    config = rule.config
    for position, pattern in enumerate(patterns_of(rule)):
        if not _NAME.fullmatch(pattern.name):
            yield (
                f"patterns.{position}.name",
                "a pattern's name must be up to 100 letters, digits, '.', '_' and '-'",
            )
        if len(pattern.regex.encode()) > REGEX_BYTES_MAX:
            yield f"patterns.{position}.regex", f"an expression has at most {REGEX_BYTES_MAX} bytes"
        if pattern.check not in ("", "none"):
            yield (
                f"patterns.{position}.check",
                "leave it out for the check of the pattern's name, or write none",
            )
    if isinstance(config, MaskField):
        yield from _mask_problems(config)
    if isinstance(config, DetectPii):
        yield from _detection_problems(config)
    elif "" in config.subjects:
        yield "subjects", "a name is empty"


def _mask_problems(config: MaskField) -> Iterator[tuple[str, str]]:
    if not (config.fields or config.tags or config.patterns) and config.except_ is None:
        yield "", "the rule selects nothing; give fields, tags, patterns or except"
    for key, names in (
        ("fields", config.fields),
        ("except", config.except_ or ()),
        ("tags", config.tags),
        ("mask_patterns", config.mask_patterns),
    ):
        if "" in names:
            yield key, "a name is empty"
        if any(name.startswith("/") and name.count("/") > NESTING_MAX for name in names):
            yield key, f"a pointer has at most {NESTING_MAX} levels"
    for key, pattern in config.mask_patterns.items():
        if problem := mask_pattern_problem(pattern):
            yield f"mask_patterns.{key[:100]}", problem


def _detection_problems(config: DetectPii) -> Iterator[tuple[str, str]]:
    if not config.patterns:
        yield "patterns", "the rule looks for nothing; name at least one pattern"
    severities: set[str] = set()
    for position, action in enumerate(config.actions):
        if action.severity in severities:
            yield f"actions.{position}.severity", "this severity has an action already"
        severities.add(action.severity)
    for position, pattern in enumerate(config.patterns):
        if pattern.severity not in severities:
            yield f"patterns.{position}.severity", f"the severity {pattern.severity[:100]} has no action"
