"""The events and commands of the schema registry, and the names of its subjects. Pure.

A subject outside the default context is called ``:.context:name``. The default context is the empty text.
"""

from __future__ import annotations

from uuid import UUID

from msgspec import Struct

READWRITE, READONLY, READONLY_OVERRIDE, IMPORT = MODES = (
    "READWRITE",
    "READONLY",
    "READONLY_OVERRIDE",
    "IMPORT",
)


class RegistryRefusal(Exception):
    """`code` is the `error_code` of the registry's interface. Its first three digits are the HTTP status."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code, self.message = code, message


class SchemaReference(Struct, frozen=True):
    """A `subject` without a context is in the context of the schema that refers to it."""

    name: str
    subject: str
    version: int


class StoredSchema(Struct, frozen=True, omit_defaults=True):
    """It never changes, and exists while a version uses it. `metadata` and `rule_set` are JSON, or empty."""

    context: str
    id: int
    guid: UUID
    digest: str
    """The SHA-256 of its identity, which includes all that it refers to."""
    type: str
    text: str
    references: tuple[SchemaReference, ...] = ()
    metadata: str = ""
    rule_set: str = ""


class SubjectVersion(Struct, frozen=True, omit_defaults=True):
    subject: str
    version: int
    id: int
    deleted: bool = False
    created_ms: int = 0


class VersionRemoved(Struct, frozen=True):
    subject: str
    version: int


class SchemaRetired(Struct, frozen=True):
    """The last version of a schema is gone. An import may give its id only to the same schema."""

    context: str
    id: int
    digest: str


class ContextCounted(Struct, frozen=True):
    """The highest id of a context. Snapshots carry it, because that schema may be gone."""

    context: str
    id: int


class SubjectSettings(Struct, frozen=True, omit_defaults=True):
    """`scope` is a subject, a context as ``:.name:``, or empty for all. `config` is JSON, or empty."""

    scope: str
    config: str = ""
    mode: str = ""


class RegisterSchema(Struct, frozen=True):
    """`revision` is the `Subjects.revision` that was compared. Reply: the `SubjectVersion`.

    The schema's id is -1, and `version` is 0, unless the caller has chosen them.
    """

    subject: str
    revision: str
    schema: StoredSchema
    version: int = 0


class CopySchemas(Struct, frozen=True):
    """A bridge gives versions the ids that they have at its source, and keeps `ids` for the schemas with
    these digests. Reply: 0 and None."""

    versions: tuple[tuple[SubjectVersion, StoredSchema], ...] = ()
    ids: tuple[tuple[int, str], ...] = ()


class DeleteVersions(Struct, frozen=True):
    """Delete one version, the latest (-1), or all (None). Reply: their numbers."""

    subject: str
    version: int | None
    permanent: bool


class ConfigureSubject(Struct, frozen=True):
    """Add the members of a JSON object to a scope's own, or remove all with None. Reply: those before."""

    scope: str
    changes: str | None


class SetSubjectMode(Struct, frozen=True):
    """The empty mode removes the scope's own. Reply: the one before."""

    scope: str
    mode: str
    force: bool = False


def split_subject(subject: str) -> tuple[str, str]:
    """The context of a subject, and its name there."""
    if not subject.startswith(":."):
        return "", subject
    context, _, name = subject[1:].partition(":")
    return ("" if context == "." else context), name


def in_context(context: str, subject: str) -> str:
    """The one spelling of a subject. It is in `context` unless it names its own."""
    if subject.startswith(":."):
        context, subject = split_subject(subject)
    return f":{context or '.'}:{subject}" if context or subject.startswith(":.") else subject


def topic_of_subject(subject: str) -> str:
    """The topic whose rights a subject has."""
    name = split_subject(subject)[1]
    topic, _, part = name.rpartition("-")
    return topic if topic and part in ("key", "value") else name
