"""What the manual promises about a record while its topic's schemas and rules change.

Every field of every record holds a canary, which is a text that occurs nowhere else. The manual leaves some
room, as for a tag in another context. So the model has two bounds: what a mask must hide, and what it may.
"""

from __future__ import annotations

from dataclasses import dataclass, field

AVRO, PROTOBUF, JSON, PLAIN = "AVRO", "PROTOBUF", "JSON", "PLAIN"
"""The formats. `PLAIN` is JSON without a schema, in which alone single fields can be sealed."""
LIVE, DELETED, GONE = "live", "deleted", "deleted permanently"
KEY, HEADER = "(key)", "(header)"
"""These stand for a record's key and its own header among the names of its fields."""


@dataclass(frozen=True)
class Field:
    number: int
    names: tuple[str, ...]
    """All that it has had. The first identifies it, and the last is the present one."""
    tagged: bool = False

    @property
    def name(self) -> str:
        return self.names[-1]

    def __str__(self) -> str:
        return f"{self.name}={self.number}{' PII' * self.tagged}"


@dataclass(eq=False)
class Version:
    subject: Subject
    serial: int
    """Its place among the subject's versions. It is a part of the schema, so that no two are equal."""
    fields: tuple[Field, ...]
    contact: Version | None = None
    """The schema that it refers to."""
    moved: bool = False
    """Whether another Protobuf message comes first in the file."""
    id: int = 0
    number: int = 0
    state: str = LIVE

    def placed_fields(self) -> list[tuple[Subject, Field]]:
        return [(each.subject, one) for each in (self, self.contact) if each for one in each.fields]

    def __str__(self) -> str:
        return f"{self.subject} #{self.serial}"


@dataclass(eq=False)
class Subject:
    """The orders of a topic in one context, or the contacts that they refer to."""

    topic: Topic
    context: str
    name: str
    contacts: Subject | None = None
    """None if this is the subject of the contacts."""
    repeats_contact: bool = False
    versions: list[Version] = field(default_factory=list)

    def live(self) -> list[Version]:
        return [each for each in self.versions if each.state == LIVE]

    def forms_of(self, wanted: Field) -> list[Field]:
        """A field as it was written, and as each version that the registry still holds has it."""
        kept = [one for each in self.versions if each.state != GONE for one in each.fields]
        return [wanted, *(one for one in kept if one.names[0] == wanted.names[0])]

    def __str__(self) -> str:
        return f":{self.context}:{self.name}" if self.context else self.name


@dataclass(frozen=True)
class Rule:
    kind: str
    """`read` or `write` for a mask, or `validate`."""
    fields: tuple[str, ...] = ()
    by_tag: bool = False
    keeps_key: bool = False
    context: str | None = None
    """The bare context that it lists."""

    def names(self) -> set[str]:
        return {path.rpartition(".")[2] for path in self.fields}


@dataclass(eq=False)
class Record:
    version: Version
    """The schema by which it was serialized."""
    named: Version
    """The schema that it names. That is another with `use.latest.version` and an older Protobuf class."""
    canaries: dict[str, str]
    """By the name of their field."""
    by_guid: bool = False
    sealed: frozenset[str] = frozenset()
    """The names of the encrypted fields."""
    erased: frozenset[str] = frozenset()
    """The fields that a mask on write had to hide."""
    perhaps_erased: frozenset[str] = frozenset()

    @property
    def is_sealed_whole(self) -> bool:
        return bool(self.sealed) and self.version.subject.topic.format != PLAIN


@dataclass(eq=False)
class Topic:
    name: str
    format: str
    orders: list[Subject] = field(default_factory=list)
    """Its subject in each context that has one."""
    rules: dict[str, Rule] = field(default_factory=dict)
    """By their kind."""
    records: dict[int, Record] = field(default_factory=dict)
    """Those that were acknowledged, by offset."""

    def subjects(self) -> list[Subject]:
        return [each for orders in self.orders for each in (orders, orders.contacts) if each]

    def all_fields(self) -> list[Field]:
        return [one for subject in self.subjects() for each in subject.versions for one in each.fields]

    def lists_context(self) -> bool:
        return any(rule.context is not None for rule in self.rules.values())


def must_hide(mask: Rule | None, record: Record) -> frozenset[str]:
    """The names of the record's fields that the mask names, by their own subjects."""
    if mask is None:
        return frozenset()
    hidden = {HEADER} if mask.keeps_key else {HEADER, KEY}
    for subject, written in record.version.placed_fields():
        for form in subject.forms_of(written):
            names = form.names if subject.topic.format == AVRO else [form.name]  # Avro has aliases.
            if mask.names().intersection(names) or (mask.by_tag and form.tagged):
                hidden.add(written.name)
    return frozenset(hidden)


def may_hide(mask: Rule | None, record: Record) -> frozenset[str]:
    """The names of the record's fields that the mask names by any schema that the topic has ever had."""
    if mask is None:
        return frozenset()
    if record.named is not record.version:  # Protobuf's unknown fields are dropped.
        return frozenset(record.canaries)
    topic = record.version.subject.topic
    named = {
        form.names[0]
        for form in topic.all_fields()
        if mask.names().intersection(form.names) or (mask.by_tag and form.tagged)
    }
    if topic.format == PROTOBUF:
        named = _with_same_numbers(topic, named)
    hidden = {written.name for _, written in record.version.placed_fields() if written.names[0] in named}
    return must_hide(mask, record) | hidden


def _with_same_numbers(topic: Topic, named: set[str]) -> set[str]:
    """A Protobuf message's field under another name is a renamed one, also in another context."""
    places = {
        (subject.name, one.number, one.names[0])
        for subject in topic.subjects()
        for each in subject.versions
        for one in each.fields
    }
    numbers = {(message, number) for message, number, name in places if name in named}
    more = {name for message, number, name in places if (message, number) in numbers}
    return named if more <= named else _with_same_numbers(topic, named | more)


def is_in_doubt(record: Record, topics: list[Topic]) -> bool:
    """Whether the registry may be unable to say which schema the record has."""
    named = record.named
    own = named.subject
    if named.state == GONE:
        return True
    if record.by_guid or own.topic.format == PLAIN:
        return False
    for subject in (each for topic in topics for each in topic.subjects() if each.context != own.context):
        # A contact to which nothing refers looks like a subject of RecordNameStrategy.
        is_rival = subject in own.topic.orders or (subject.contacts is None and not subject.context)
        if is_rival and any(each.id == named.id for each in subject.versions):
            return True
    return False


def may_stop(rule: Rule | None, record: Record, topics: list[Topic]) -> bool:
    """Whether the rule may withhold or refuse the record."""
    if rule is None:
        return False
    version, subject = record.version, record.version.subject
    if record.is_sealed_whole or record.named is not version or record.sealed & may_hide(rule, record):
        return True
    if any(each.moved != version.moved for each in subject.versions[: version.serial]):
        return True
    is_foreign = bool(subject.context) and any(not each.context for each in subject.topic.orders)
    if is_foreign and (rule.by_tag or rule.kind == "validate"):
        return True
    if rule.context is not None:
        return version.state == GONE
    return is_in_doubt(record, topics)
