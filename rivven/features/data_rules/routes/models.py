"""The Admin API's models of a data rule, and of the request and response of a dry run."""

from __future__ import annotations

import base64
from typing import Any, Self

from pydantic import BaseModel, Field, model_validator

from rivven.cluster.metadata.data_rules import DATA_RULES_MAX
from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.http.admin.routes import Input
from rivven_shared.names import NAME_LENGTH_MAX

DRY_RUN_RECORDS_MAX = 100
"""Limit (Data rules): records in a dry run of data rules. Refusal: 422."""


class RuleDocument(Input):
    """One data rule, as in the YAML file."""

    name: str = Field(description="What `rule:NAME` in a permission means.")
    topics: list[str] = Field(description="Names; a last * makes one a prefix.")
    type: str = Field(description="Validate, MaskField or DetectPii.")
    config: dict[str, Any] = Field(default={}, description="The settings of the type.")


def _decode_text_or_base64(text: str | None, encoded: str | None) -> bytes | None:
    if encoded is None:
        return None if text is None else text.encode()
    if text is not None:
        raise ValueError("a record's key or value must be given as text or as base64, not both")
    return base64.b64decode(encoded, validate=True)


class HeaderShown(Input):
    name: str
    value: str | None = None
    value_base64: str | None = None


class RecordShown(Input):
    """A record's key, value and headers. Each is given as text, or as base64 if it is not text."""

    key: str | None = None
    key_base64: str | None = None
    value: str | None = None
    value_base64: str | None = None
    headers: list[HeaderShown] = []

    def parts(self) -> tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]:
        headers = [
            (each.name, _decode_text_or_base64(each.value, each.value_base64)) for each in self.headers
        ]
        return (
            _decode_text_or_base64(self.key, self.key_base64),
            _decode_text_or_base64(self.value, self.value_base64),
            headers,
        )


class RecordGiven(RecordShown):
    """A record as a producer would send it."""

    headers: list[HeaderShown] = Field(default=[], max_length=100)

    @model_validator(mode="after")
    def _validate_encoding(self) -> Self:
        try:
            for name, _ in self.parts()[2]:
                name.encode()
        except UnicodeError:
            raise ValueError(
                "a string in the record holds half of a surrogate pair, which is not valid Unicode"
            ) from None
        return self


class TrialRequest(Input):
    """A dry run of data rules. The caller also needs Read on the topic, and with `records` Write."""

    topic: str = Field(pattern=r"^[A-Za-z0-9._-]+$", max_length=NAME_CHARACTERS_MAX)
    rules: list[RuleDocument] | None = Field(
        default=None, max_length=DATA_RULES_MAX, description="By default those in force."
    )
    as_: str | None = Field(
        default=None,
        alias="as",
        max_length=NAME_LENGTH_MAX,
        description="The reader, user:NAME or group:NAME; by default one who may unmask nothing.",
    )
    records: list[RecordGiven] | None = Field(
        default=None, max_length=DRY_RUN_RECORDS_MAX, description="By default the newest of the topic."
    )
    limit: int = Field(default=10, ge=1, le=DRY_RUN_RECORDS_MAX, description="Stored records at most.")


class WriteShown(BaseModel):
    """What would happen if the record were written under these data rules."""

    refused: str | None
    warnings: list[str]
    masked: bool = Field(description="Whether what is stored would differ from what was written.")
    stored: RecordShown | None


class TrialRecord(BaseModel):
    partition: int | None = None
    offset: int | None = None
    seen: RecordShown | None = Field(description="What the reader gets; null if it is withheld or refused.")
    withheld_by: str | None = None
    on_write: WriteShown | None = Field(default=None, description="Null if no rule acts on write.")


class RulesTried(BaseModel):
    rules: list[str] = Field(description="Those that cover the topic.")
    masked_by: list[str] = Field(description="The masks on read that the reader may not lift.")
    records: list[TrialRecord]
    notes: list[str]
