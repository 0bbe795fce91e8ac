"""Spells the model's versions in Avro, Protobuf and JSON Schema, and their records."""

import base64
import io
import json
from functools import lru_cache

import fastavro
from confluent_kafka.schema_registry.confluent import meta_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

from tests.generated.canaries.model import AVRO, JSON, PLAIN, PROTOBUF

TAG = "PII"
CONTACT = "contact"
_CONTACT_NUMBER = 15


def contact_subject(topic):
    """The subject of a topic's contacts, which is also the name of the reference."""
    suffix = {AVRO: "", PROTOBUF: ".proto", JSON: ".json", PLAIN: ""}[topic.format]
    return f"{topic.name}_contact{suffix}"


def references(version):
    if version.contact is None:
        return []
    name = version.contact.subject.name
    return [{"name": name, "subject": name, "version": version.contact.number}]


def schema_text(version):
    kind = version.subject.topic.format
    if kind == PROTOBUF:
        return base64.b64encode(_protobuf_file(version).SerializeToString()).decode()
    return json.dumps(_avro(version) if kind == AVRO else _json_schema(version))


def _type_name(version):
    return f"{version.subject.topic.name}_{'order' if version.subject.contacts else 'contact'}"


def _tags(field):
    return {"confluent:tags": [TAG]} if field.tagged else {}


def _avro(version, inline=False):
    fields = []
    for field in version.fields:
        aliases = {"aliases": list(field.names[:-1])} if field.names[:-1] else {}
        fields.append({"name": field.name, "type": "string", **aliases, **_tags(field)})
    if version.contact:
        contact = _avro(version.contact) if inline else _type_name(version.contact)
        kind = {"type": "array", "items": contact} if version.subject.repeats_contact else ["null", contact]
        fields.append({"name": CONTACT, "type": kind})
    fields.append({"name": f"serial{version.serial}", "type": "int", "default": 0})
    return {"type": "record", "name": _type_name(version), "fields": fields}


def _json_schema(version):
    properties = {field.name: {"type": "string", **_tags(field)} for field in version.fields}
    if version.contact:
        contact = {"$ref": version.contact.subject.name}
        repeats = version.subject.repeats_contact
        properties[CONTACT] = {"type": "array", "items": contact} if repeats else contact
    properties[f"serial{version.serial}"] = {"type": "integer"}
    return {"title": _type_name(version), "type": "object", "properties": properties}


def _protobuf_file(version):
    name = _type_name(version)
    file = descriptor_pb2.FileDescriptorProto(name=f"{name}.proto", syntax="proto3")
    file.dependency.append(meta_pb2.DESCRIPTOR.name)
    if version.moved:
        first = file.message_type.add(name="Remarks")
        for number in range(1, 9):
            first.field.add(name=f"remark{number}", number=number, type="TYPE_STRING", label="LABEL_OPTIONAL")
    add = file.message_type.add(name=name).field.add
    for field in version.fields:
        added = add(name=field.name, number=field.number, type="TYPE_STRING", label="LABEL_OPTIONAL")
        if field.tagged:
            added.options.Extensions[meta_pb2.field_meta].tags.append(TAG)
    if version.contact:
        file.dependency.append(version.contact.subject.name)
        label = "LABEL_REPEATED" if version.subject.repeats_contact else "LABEL_OPTIONAL"
        contact = f".{_type_name(version.contact)}"
        add(name=CONTACT, number=_CONTACT_NUMBER, type="TYPE_MESSAGE", type_name=contact, label=label)
    number = _CONTACT_NUMBER + 1 + version.serial
    add(name=f"serial{version.serial}", number=number, type="TYPE_INT32", label="LABEL_OPTIONAL")
    return file


@lru_cache(256)
def protobuf_class(version):
    pool = descriptor_pool.DescriptorPool()
    for module in (descriptor_pb2, meta_pb2):
        pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb)
    for each in filter(None, (version.contact, version)):
        pool.AddSerializedFile(_protobuf_file(each).SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(_type_name(version)))


@lru_cache(256)
def _parsed_avro(version):
    return fastavro.parse_schema(_avro(version, inline=True))


def value_of(record):
    """The record's value as a serializer takes it."""
    version = record.version
    value = {field.name: record.canaries[field.name] for field in version.fields}
    if version.contact:
        contact = {field.name: record.canaries[field.name] for field in version.contact.fields}
        value[CONTACT] = [contact] if version.subject.repeats_contact else contact
    return protobuf_class(version)(**value) if version.subject.topic.format == PROTOBUF else value


def decode(record, value):
    """Reads a fetched value as the program that wrote the record would."""
    version, kind = record.version, record.version.subject.topic.format
    if kind != PLAIN and not record.by_guid:
        assert value[:5] == b"\0" + record.named.id.to_bytes(4), value
        indexes = (2 if version.moved else 1) if kind == PROTOBUF else 0
        value = value[5 + indexes :]
    if kind == AVRO:
        return fastavro.schemaless_reader(io.BytesIO(value), _parsed_avro(version))
    return protobuf_class(version).FromString(value) if kind == PROTOBUF else json.loads(value)


def flatten(value):
    """The fields of a decoded value and of its contact, by name."""
    if not isinstance(value, dict):
        value = json_format.MessageToDict(value, preserving_proto_field_name=True)
    contact = value.get(CONTACT) or {}
    return value | (contact[0] if isinstance(contact, list) else contact)
