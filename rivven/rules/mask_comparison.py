"""The request and result types of the worker jobs that compare masks with schemas."""

from __future__ import annotations

from msgspec import Struct, field

from rivven.rules.rule import MaskField


class Comparison(Struct):
    """The masks of one topic, and the schemas and sample values that `unmatched_in_topic` compares
    them with."""

    masks: list[tuple[MaskField, tuple[int, ...]]] = []
    """Each mask with the schema ids of its subjects."""
    schemas: dict[int, tuple[tuple[str, str, tuple[tuple[str, str], ...]], str]] = {}
    """The schema source and the metadata of each schema id."""
    others: list[int] = []
    """Further schemas that the topic's records may have."""
    referenced: list[int] = []
    newest: list[int] = []
    """The id of the newest version of each subject."""
    samples: list[tuple[int, bytes]] = []
    """Sample values, each as its schema id (or -1) and the payload after the id."""


class Miss(Struct):
    """An entry of a mask that matches nothing."""

    kind: str
    """Which list of the mask the unmatched entry is in: `field`, `tag` or `except`."""
    entry: str
    nearest: str = ""
    likeness: float = -1.0
    close: bool = False
    """Whether `entry` is probably a misspelling of `nearest`, which the mask does not list."""


class MaskVerdict(Struct):
    misses: list[Miss]
    selects: bool
    """Whether any part of the mask can select something."""
    overruled: bool
    """Whether one of the mask's `mask_patterns` is overridden by another mask for the same field."""
    outdated: list[Miss] = []
    """The masked fields that exist only in older schema versions, each with a similar name from the newest
    version.
    """


class MaskSchemas(Struct):
    """The schemas from which a mask takes its tags and former names, as positions in a `SchemaChange`."""

    versions: list[int] = []
    siblings: list[int] = []
    referenced: list[int] = []
    reference_names: list[tuple[str, ...]] = []


class Lineage(Struct):
    """The versions of one subject, oldest first: those from before a change, and those that it adds."""

    subject: str
    known: list[int]
    added: list[int]
    replaced: list[int] = []
    """For a topic's first `TOPIC-value` in a context, the versions of that subject in its other contexts."""


class MaskedPart(Struct):
    """What one mask reads for a topic's keys, or for its values."""

    before: MaskSchemas = field(default_factory=MaskSchemas)
    after: MaskSchemas = field(default_factory=MaskSchemas)
    lineages: list[Lineage] = []

    @property
    def compared(self) -> set[int]:
        return {each for lineage in self.lineages for each in (*lineage.known, *lineage.added)}


class SchemaChange(Struct):
    """A change of one topic's schemas, in which `uncovered_by_schemas` looks for lifted masks."""

    schemas: list[tuple[tuple[str, str, tuple[tuple[str, str], ...]], str]] = []
    """The source and the metadata of each schema."""
    masks: list[tuple[MaskField, MaskedPart, MaskedPart]] = []
    """Each mask, with what it reads for values and for keys."""
    is_made: bool = False
    """Whether these are the schemas in force, all listed as added. A key schema alone is then no finding."""
