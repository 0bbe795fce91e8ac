"""Turns a schema, as text or as a descriptor in base64, into descriptors that the library has checked."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, lru_cache
from typing import Final, NamedTuple

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from rivven.schemas.protobuf.built_in_files import GOOGLE_FILES
from rivven.schemas.protobuf.compiler import compile_file, messages_in
from rivven.schemas.protobuf.printing import json_name_of, print_descriptor, quoted
from rivven.schemas.schema import SCHEMA_BYTES_MAX, InvalidSchema, SchemaSource

# No import can have this name, since the text of an import ends with its line.
_OWN: Final = "the\nschema"


class ProtoFiles(NamedTuple):
    """A compiled schema. It is shared through a cache, so nobody may change it."""

    own: FileDescriptorProto
    imported: list[FileDescriptorProto]
    pool: DescriptorPool
    was_text: bool

    @property
    def descriptor(self) -> FileDescriptor:
        found: FileDescriptor = self.pool.FindFileByName(self.own.name)
        return found


@lru_cache(maxsize=32)
def load(source: SchemaSource) -> ProtoFiles:
    texts: dict[str, str] = {}
    with errors_as_invalid_schema():
        for name, text in (*source.references, (_OWN, source.text)):
            if len(text.encode()) > SCHEMA_BYTES_MAX:
                raise InvalidSchema(f"a schema may have at most {SCHEMA_BYTES_MAX} bytes")
            if name not in GOOGLE_FILES:
                texts[name] = _as_text(text, texts)
        *imported, own = compile_file(_OWN, texts)
        # Confluent's registry gives a descriptor this name, and JSON names only where the schema has its own.
        own.name = "default" if all(each.name != "default" for each in imported) else _OWN
        for fields in (own.extension, *(each.field for each in messages_in(own.message_type))):
            for field in fields:
                if field.json_name == json_name_of(field.name):
                    field.ClearField("json_name")
        return ProtoFiles(own, imported, _pool_of([*imported, own]), texts[_OWN] == source.text)


@contextmanager
def errors_as_invalid_schema() -> Iterator[None]:
    """A context manager that turns the Protobuf library's errors for an invalid descriptor into
    InvalidSchema.
    """
    try:
        yield
    except InvalidSchema as error:
        raise InvalidSchema(str(error).replace(_OWN, "the schema")) from None
    except (DecodeError, TypeError, ValueError, LookupError, RecursionError) as error:
        raise InvalidSchema(f"the text is not a valid Protobuf schema: {str(error)[:300]}") from None


def _as_text(text: str, known: Mapping[str, str]) -> str:
    """Returns a schema as text. A base64 descriptor is printed, so both forms get one check and identity."""
    if not text.strip():
        raise InvalidSchema("the schema is empty")
    try:
        file = FileDescriptorProto.FromString(base64.b64decode(text.strip(), validate=True))
    except ValueError, DecodeError:
        return text
    if not file.ListFields():
        return text

    @cache
    def pool() -> DescriptorPool:
        imports = "".join(f"import {quoted(each)};" for each in (*file.dependency, *file.option_dependency))
        found = _pool_of(compile_file(_OWN, {**known, _OWN: imports})[:-1] if imports else [])
        if file.extension or any(each.extension for each in messages_in(file.message_type)):
            file.name = _OWN
            found.Add(file)  # The file may declare options that it uses itself.
        return found

    return print_descriptor(file, pool)


def _pool_of(files: Iterable[FileDescriptorProto]) -> DescriptorPool:
    pool = DescriptorPool()
    for file in files:
        pool.Add(file)
    return pool
