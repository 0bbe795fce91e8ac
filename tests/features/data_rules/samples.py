"""Schemas of the three types for the tests of commands and formats, and the classes of the Protobuf ones."""

import json
from functools import cache

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2


def record(name, *fields):
    return {"type": "record", "name": name, "namespace": "shop", "fields": list(fields)}


ID, ITEM = {"name": "id", "type": "long"}, {"name": "item", "type": "string"}
ORDER = record("Order", ID, ITEM)
ORDER_WITH_NOTE = record("Order", ID, ITEM, {"name": "note", "type": "string", "default": "none"})
ORDER_WITH_PRICE = record("Order", ID, ITEM, {"name": "price", "type": "int"})
ORDER_JSON = {
    "title": "Order",
    "type": "object",
    "properties": {"id": {"type": "integer"}, "item": {"type": "string"}, "price": {"type": "number"}},
    "required": ["id"],
}
ORDER_PROTO = 'syntax = "proto3";\npackage shop;\nmessage Order {\n  int32 id = 1;\n  string item = 2;\n}\n'
TEXTS = {"avsc": json.dumps(ORDER), "json": json.dumps(ORDER_JSON), "proto": ORDER_PROTO}
TEA = {"id": 7, "item": "tea"}
ENCRYPT_PII = {
    "domainRules": [
        {"name": "pii", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD", "tags": ["PII"]}
    ]
}

_FILES = (
    """name: "shop/address.proto" package: "shop" syntax: "proto3"
    message_type { name: "Address"
      field { name: "city" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL } }""",
    """name: "shop/order.proto" package: "shop" syntax: "proto3"
    dependency: "shop/address.proto" dependency: "google/protobuf/timestamp.proto"
    message_type { name: "Order"
      field { name: "id" number: 1 type: TYPE_INT32 label: LABEL_OPTIONAL }
      field { name: "item" number: 2 type: TYPE_STRING label: LABEL_OPTIONAL }
      field { name: "to" number: 3 type: TYPE_MESSAGE type_name: ".shop.Address" label: LABEL_OPTIONAL }
      field { name: "at" number: 4 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp"
              label: LABEL_OPTIONAL } }
    message_type { name: "Refund"
      nested_type { name: "Line" field { name: "id" number: 1 type: TYPE_INT32 label: LABEL_OPTIONAL } } }""",
)


@cache
def generated(name):
    return message_factory.GetMessageClass(_pool().FindMessageTypeByName(f"shop.{name}"))


@cache
def _pool():
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    for text in _FILES:
        pool.Add(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()))
    return pool
