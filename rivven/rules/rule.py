"""Rules on data as the metadata stores them, and the plan that the engine gets for one topic."""

from __future__ import annotations

from typing import Literal, NamedTuple

from msgspec import Struct, field

RULE_PATTERNS_MAX = 64
"""Patterns that all rules of one topic may have together."""

MASK_PATTERN_BYTES_MAX = 256

RELATIVES_MAX = 1_000
"""Versions outside a rule's subjects that a mask reads to follow the renamed fields of one schema."""


class TextPattern(Struct, frozen=True, omit_defaults=True):
    """Something to look for inside texts. A built-in name needs no `regex`, and brings its check."""

    name: str
    regex: str = ""
    severity: str = "high"
    check: str = ""
    """Empty for the check that belongs to the name, or `none`."""


class SeverityAction(Struct, frozen=True):
    type: Literal["warn", "mask", "reject"]
    severity: str


class Validate(Struct, frozen=True, omit_defaults=True, tag=True):
    action: Literal["reject", "warn"] = "reject"
    subjects: tuple[str, ...] = ()
    """Subjects whose schemas count beside the topic's own. Those that end in `-key` count for keys."""


class MaskField(Struct, frozen=True, omit_defaults=True, tag=True):
    when: Literal["read", "write"] = "read"
    fields: tuple[str, ...] = ()
    """Names at any depth, or pointers with `*`."""
    tags: tuple[str, ...] = ()
    except_: tuple[str, ...] | None = field(default=None, name="except")
    """Unless it is None, everything but these fields is selected too."""
    patterns: tuple[TextPattern, ...] = ()
    mask_patterns: dict[str, str] = {}
    """By the name of a field, a pointer, a tag or the name of a pattern."""
    key: Literal["token", "clear"] = "token"
    headers: tuple[str, ...] = ()
    token_domain: str = ""
    subjects: tuple[str, ...] = ()


class DetectPii(Struct, frozen=True, omit_defaults=True, tag=True):
    patterns: tuple[TextPattern, ...] = ()
    actions: tuple[SeverityAction, ...] = ()


class DataRule(Struct, frozen=True):
    name: str
    topics: tuple[str, ...]
    config: Validate | MaskField | DetectPii


class Relatives(NamedTuple):
    """The ids of the versions outside a plan's subjects that say something about the fields of a schema."""

    siblings: tuple[int, ...] = ()
    """The versions of the subjects that have the schema, such as that of RecordNameStrategy."""
    referenced: tuple[int, ...] = ()
    """All versions of the subjects that it refers to."""


class RulePlan(Struct, frozen=True):
    """All that the engine needs for one topic, and for writers or one kind of reader, except schemas."""

    topic: str
    """The name within its namespace, after which its subjects are named."""
    rules: tuple[DataRule, ...]
    """Only those that apply: the rules on write, or the masks on read that the reader may not lift."""
    token_key: bytes = b""
    """The secret of the topic's namespace. Without it, whatever needs a token is refused or withheld."""
    subjects: dict[str, tuple[int, ...]] = {}
    """The schema ids of all versions of TOPIC-value, TOPIC-key and the rules' subjects, where they exist."""

    def __repr__(self) -> str:
        return f"RulePlan({self.topic!r}, {[rule.name for rule in self.rules]})"
