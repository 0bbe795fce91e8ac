"""The events and commands of the schema registry, and the names of its subjects. Pure.

A subject outside the default context is called ``:.context:name``. The default context is the empty text.
"""

from __future__ import annotations

import re
from uuid import UUID

from msgspec import Struct

from rivven.machine.command import Command

READWRITE, READONLY, READONLY_OVERRIDE, IMPORT = MODES = (
    "READWRITE",
    "READONLY",
    "READONLY_OVERRIDE",
    "IMPORT",
)

BY_IMPORT = ""
"""The source of the ids that an import has confirmed. That of a bridge's is the id of its source cluster."""

CONTEXT_NAME = re.compile(r"(\.[A-Za-z0-9._~-]+)?")


class RegistryRefusal(Exception):
    """A schema registry error. `code` is the REST API's `error_code`, and begins with the HTTP status."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code, self.message = code, message


class SchemaReference(Struct, frozen=True):
    """A reference to another schema. A `subject` without a context is in the referring schema's context."""

    name: str
    subject: str
    version: int


class StoredSchema(Struct, frozen=True, omit_defaults=True):
    """An immutable schema, stored while a version uses it. `metadata` and `rule_set` are JSON, or empty."""

    context: str
    id: int
    guid: UUID
    digest: str
    """The SHA-256 that identifies the schema, including all the schemas that it references."""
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


class SchemaRetired(Struct, frozen=True, omit_defaults=True):
    """Event: a schema's last version was permanently deleted. Only the schema with this digest may
    reuse its id. A bridge that takes the id over repeats the event with another digest.
    """

    context: str
    id: int
    digest: str
    subject: str = ""
    """The subject of that version, whose topic may still hold its records. 0.6.0 did not keep it."""


class ContextCounted(Struct, frozen=True, omit_defaults=True):
    """Event: a context's highest schema id. Snapshots carry it, because that schema may be deleted."""

    context: str
    id: int
    confirmed: tuple[int, ...] = ()
    """Ids that mean the same schema here and at `source`. This is no field of the schema, because a bridge
    sends those on.
    """
    source: str = ""


class SubjectSettings(Struct, frozen=True, omit_defaults=True):
    """A scope's config (JSON, or empty) and mode. `scope` is a subject, a context ``:.name:``, or empty."""

    scope: str
    config: str = ""
    mode: str = ""


class RegistryCommand[Reply](Command[tuple[int, Reply | str]], frozen=True):
    """A command whose reply is 0 and the value in brackets, or the registry's error code and a message."""


class RegisterSchema(RegistryCommand[SubjectVersion], frozen=True):
    """Command: register a schema, if `Subjects.revision` still equals `revision`. Reply: the
    `SubjectVersion`.

    The schema's id is -1, and `version` is 0, unless the caller has chosen them.
    """

    subject: str
    revision: str
    schema: StoredSchema
    version: int = 0


class CopySchemas(RegistryCommand[None], frozen=True):
    """Command: a bridge imports `versions` with their source's schema ids, and reserves the (id, digest)
    pairs in `ids`. `highest_ids` reserves, by context, every id up to that one.
    """

    versions: tuple[tuple[SubjectVersion, StoredSchema], ...] = ()
    ids: tuple[tuple[int, str], ...] = ()
    highest_ids: tuple[tuple[str, int], ...] = ()
    source: str | None = None
    """If given, the schemas of `versions`, `ids` and `equal_ids` are confirmed to be this source's."""
    equal_ids: tuple[tuple[str, int], ...] = ()
    """The (context, id) of schemas that the sender has compared with the source's."""
    taken_over: tuple[tuple[str, int, str], ...] = ()
    """The (context, id, digest) of permanently deleted ids that now belong to the source's schemas."""


class DeleteVersions(RegistryCommand[list[int]], frozen=True):
    """Command: delete a subject's version, the latest (-1), or all (None). Reply: the version numbers."""

    subject: str
    version: int | None
    permanent: bool


class ConfigureSubject(RegistryCommand[str], frozen=True):
    """Command: merge a JSON object into a scope's config, or clear it with None. Reply: the old config."""

    scope: str
    changes: str | None


class SetSubjectMode(RegistryCommand[str], frozen=True):
    """Command: set a scope's mode, or clear it with an empty `mode`. Reply: the old mode."""

    scope: str
    mode: str
    force: bool = False


def split_subject(subject: str) -> tuple[str, str]:
    """Splits a qualified subject into its context and its name within that context."""
    if not subject.startswith(":."):
        return "", subject
    context, _, name = subject[1:].partition(":")
    return ("" if context == "." else context), name


def in_context(context: str, subject: str) -> str:
    """Returns the canonical name of a subject, which is in `context` unless it names its own context."""
    if subject.startswith(":."):
        context, subject = split_subject(subject)
    return f":{context or '.'}:{subject}" if context or subject.startswith(":.") else subject


def topic_of_subject(subject: str) -> str:
    """Returns the topic whose permissions govern a subject: its name without `-key` or `-value`."""
    name = split_subject(subject)[1]
    topic, _, part = name.rpartition("-")
    return topic if topic and part in ("key", "value") else name
