"""What a new version of a schema uncovers under a mask."""

from __future__ import annotations

import json

import pytest
from msgspec import msgpack

from rivven.rules.mask_comparison import Lineage, MaskedPart, MaskSchemas, SchemaChange
from rivven.rules.rule import MaskField
from rivven.rules.uncovered_fields import uncovered_by_schemas
from tests.shipped.registry import record

BY_TAG, BY_NAME = MaskField(tags=("PII",)), MaskField(fields=("email",))
TAGGED = {"name": "email", "type": "string", "confluent:tags": ["PII"]}
CUSTOMER = "message Customer { string id = 1; string email = 2; }"
ADDRESS = "message Address { string street = 1; string city = 2; }"


def avro(*fields, name="Order"):
    return "AVRO", record(*fields, name=name)


def inside(name, *fields):
    return {"name": name, "type": json.loads(record(*fields, name=name.title()))}


def proto(*messages):
    return "PROTOBUF", f'syntax = "proto3"; {" ".join(messages)}'


def json_schema(**document):
    return "JSON", json.dumps(document)


def uncovered(config, *versions, keys=False):
    """The last of the versions is new."""
    every = list(range(len(versions)))
    part = MaskedPart(MaskSchemas(every[:-1]), MaskSchemas(every), [Lineage("t", every[:-1], every[-1:])])
    parts = (MaskedPart(), part) if keys else (part, MaskedPart())
    change = SchemaChange([((*each, ()), "") for each in versions], [(config, *parts)])
    [shown] = uncovered_by_schemas(msgpack.encode(change))
    return shown


@pytest.mark.parametrize(
    ("config", "versions", "shown"),
    [
        (BY_TAG, [avro(TAGGED), avro("email", "note")], ""),
        (BY_TAG, [avro(TAGGED), avro("note")], ""),
        (BY_TAG, [avro(TAGGED), avro(TAGGED, inside("shop", "email"))], ""),
        (BY_TAG, [avro(TAGGED), avro("email", name="Other")], "the field email"),
        (BY_TAG, [avro(TAGGED), avro(inside("contact", "email"))], "the field contact.email"),
        (BY_NAME, [avro("email"), avro(inside("contact", "email"))], ""),
        (MaskField(fields=("/email",)), [avro("email"), avro(inside("to", "email"))], "the field to.email"),
        (BY_NAME, [proto(CUSTOMER), proto(CUSTOMER, ADDRESS)], ""),
        (BY_NAME, [proto(CUSTOMER), proto(CUSTOMER.replace("Customer", "Client"))], ""),
        (MaskField(fields=("phone",)), [proto(CUSTOMER), proto(ADDRESS, CUSTOMER)], ""),
    ],
)
def test_new_version_uncovers_only_what_was_masked(config, versions, shown):
    assert uncovered(config, *versions) == shown


@pytest.mark.parametrize("messages", [(ADDRESS, CUSTOMER), (ADDRESS,)])
def test_another_message_at_the_index_of_a_masked_one_uncovers_it(messages):
    assert "message Customer" in uncovered(BY_NAME, proto(CUSTOMER), proto(*messages))


@pytest.mark.parametrize(
    ("versions", "shown"),
    [
        ([avro("email")], ""),
        ([("AVRO", '"string"')], ""),
        ([json_schema(type="string")], ""),
        ([json_schema(properties={"email": {}}, additionalProperties=False)], ""),
        ([json_schema(type="object")], "the key field *"),
        ([avro("email", "id")], "the key field id"),
        ([avro("email"), avro("email", "id")], "the key field id"),
        ([avro("id"), avro("id", "region")], ""),
    ],
)
def test_key_schema_uncovers_its_clear_fields_if_keys_were_tokens_throughout(versions, shown):
    assert uncovered(BY_NAME, *versions, keys=True) == shown
