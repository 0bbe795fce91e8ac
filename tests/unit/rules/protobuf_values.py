"""Protobuf messages as Google's library makes them."""

from functools import cache

from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource

INTEGERS = [f"{kind}{bits}" for kind in ("int", "uint", "sint", "fixed", "sfixed") for bits in (32, 64)]


@cache
def library(text, name="t.Root"):
    return GetMessageClass(load(SchemaSource(PROTOBUF, text)).pool.FindMessageTypeByName(name))
