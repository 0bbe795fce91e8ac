"""Data rules as the metadata stores them, and the plan that the engine gets for one topic."""

from __future__ import annotations

from typing import Literal, NamedTuple

from msgspec import Struct, field

RULE_PATTERNS_MAX = 64
"""The most patterns that all data rules of one topic may have together.

Limit (Data rules): patterns that cover one topic. Refusal: 422.
"""

MASK_PATTERN_BYTES_MAX = 256
"""Limit (Data rules): a mask's pattern, in bytes. Refusal: 422."""

RELATIVES_MAX = 1_000
"""The most schema versions outside a rule's subjects that a mask reads to follow the renamed fields of one
schema.

Limit (Data rules): schema versions in other subjects that a mask reads to follow renamed fields.
Refusal: `INVALID_RECORD` (87); on read the record is withheld.
"""


ID_UNKNOWN = -1
ID_IN_DOUBT = -2
"""What the engine is told in place of an id for which it gets no schema."""

NO_OWN_SCHEMA_ID = "it has no schema id of the topic's subjects"
"""The problem of a key or value whose schema id is missing, or names a schema that the rule does not take."""


class TextPattern(Struct, frozen=True, omit_defaults=True):
    """A pattern to search for in strings. A built-in name needs no `regex`, and has its own check, such as a
    checksum.
    """

    name: str
    regex: str = ""
    severity: str = "high"
    check: str = ""
    """Empty to use the check of the built-in name, or `none` to turn it off."""


class SeverityAction(Struct, frozen=True):
    type: Literal["warn", "mask", "reject"]
    severity: str


class Validate(Struct, frozen=True, omit_defaults=True, tag=True):
    action: Literal["reject", "warn"] = "reject"
    subjects: tuple[str, ...] = ()
    """Subjects whose schemas are accepted in addition to the topic's own. Subjects that end in `-key` apply
    to keys.
    """


class MaskField(Struct, frozen=True, omit_defaults=True, tag=True):
    when: Literal["read", "write"] = "read"
    fields: tuple[str, ...] = ()
    """The fields to mask: names, which match at any depth, or JSON pointers, which may contain `*`."""
    tags: tuple[str, ...] = ()
    except_: tuple[str, ...] | None = field(default=None, name="except")
    """If not None, the mask also selects every field except these."""
    patterns: tuple[TextPattern, ...] = ()
    mask_patterns: dict[str, str] = {}
    """The mask patterns, keyed by field name, JSON pointer, tag or pattern name."""
    key: Literal["token", "clear"] = "token"
    headers: tuple[str, ...] = ()
    token_domain: str = ""
    subjects: tuple[str, ...] = ()

    @property
    def selects_fields(self) -> bool:
        """Whether the mask goes by the fields' names or tags, and not only by patterns."""
        return bool(self.fields or self.tags or self.except_)


class DetectPii(Struct, frozen=True, omit_defaults=True, tag=True):
    patterns: tuple[TextPattern, ...] = ()
    actions: tuple[SeverityAction, ...] = ()


class DataRule(Struct, frozen=True):
    name: str
    topics: tuple[str, ...]
    config: Validate | MaskField | DetectPii


class Relatives(NamedTuple):
    """The ids of schema versions outside a plan's subjects that can add tags or former names to a schema's
    fields.
    """

    siblings: tuple[int, ...] = ()
    """All versions of the subjects under which the schema is registered, for example by RecordNameStrategy.
    The oldest comes first.
    """
    referenced: tuple[int, ...] = ()
    """All versions of the subjects that any version of the schema references, directly or not."""
    reference_names: tuple[tuple[str, ...], ...] = ()
    """For each of `referenced`, the names under which its subject is referenced."""


class RulePlan(Struct, frozen=True):
    """The engine's configuration for one topic, for producers or for consumers with the same `unmask` rights.
    Schemas are supplied separately.
    """

    topic: str
    """The topic's name without its namespace prefix. Its subjects are named after it."""
    rules: tuple[DataRule, ...]
    """The data rules that apply: the rules on write, or the masks on read for which the consumer lacks
    `unmask`.
    """
    token_key: bytes = b""
    """The tokenization key of the topic's namespace. Without it, a record that needs a token is refused or
    withheld.
    """
    subjects: dict[str, tuple[int, ...]] = {}
    """The schema ids of all versions of TOPIC-value, TOPIC-key, the rules' subjects and the `namesakes`,
    where they exist. The oldest comes first.
    """
    seal_key: bytes = b""
    """The key with which the broker authenticates the headers of the namespace's dead letters. Without it,
    masks drop those headers.
    """
    deleted: dict[str, tuple[int, ...]] = {}
    """The ids in `subjects` whose versions are soft-deleted. Masks read them; `Validate` refuses them."""
    namesakes: tuple[str, ...] = ()
    """The subjects in other contexts that stand in for TOPIC-value. They do not rule out plain JSON."""

    def __repr__(self) -> str:
        return f"RulePlan({self.topic!r}, {[rule.name for rule in self.rules]})"
