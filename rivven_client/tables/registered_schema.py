"""One schema that a topic's records name, with what the registry says about it."""

from __future__ import annotations

from functools import cached_property

from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.formats.registry import RegistryApi, context_of
from rivven_client.formats.schema_ids import SchemaId
from rivven_shared.encryption_rules import find_refusal

LASTING = (FailureKind.NOT_FOUND, FailureKind.DENIED, FailureKind.INVALID)
"""The kinds of failures that are the registry's answer about a schema, and no outage."""


class RegisteredSchema:
    """Fetches the schema that an id means for a subject. Raises ClientFailed.

    Protobuf's texts are serialized descriptors in base64.
    """

    def __init__(self, registry: RegistryApi, schema_id: SchemaId, subject: str) -> None:
        self._registry, self._id, self._subject = registry, schema_id, subject
        found = registry.by_id(schema_id, subject, "serialized")
        self.format: str = found["schemaType"]
        self.text: str = found["schema"]
        self.references = registry.referenced(found, context_of(subject), "serialized")
        self.in_doubt = bool(found.get("inDoubt"))
        """Whether a record with this id may have been written with another context's schema."""
        rules, metadata = found.get("ruleSet") or {}, found.get("metadata") or {}
        self.encrypts = bool(find_refusal(rules, metadata, self._sources))
        """Whether a rule of the schema makes Confluent's serializers encrypt fields."""

    def _sources(self) -> list[str]:
        """Returns the texts of the schema and its references as they were written, with their tags."""
        found = self._registry.by_id(self._id, self._subject)
        references = self._registry.referenced(found, context_of(self._subject))
        return [found["schema"], *(text for _, text in references)]

    def is_copy_of(self, other: RegisteredSchema) -> bool:
        """One schema may be named both by its id and by its GUID."""
        return (self.text, self.references) == (other.text, other.references)

    def may_share_a_subject(self, other: RegisteredSchema) -> bool:
        """Whether the two may be versions of one subject. They may, unless the registry says otherwise."""
        return not self._subjects or not other._subjects or bool(self._subjects & other._subjects)

    @cached_property
    def _subjects(self) -> set[str]:
        try:
            return set(self._registry.subjects_of(self._id, self._subject))
        except ClientFailed as failure:
            if failure.kind not in LASTING:
                raise
            return set()
