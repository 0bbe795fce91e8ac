"""The files that clients import without registering them."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from importlib.resources import files
from importlib.util import find_spec
from typing import Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from rivven_shared.extras import importing

DESCRIPTOR_FILE: Final = "google/protobuf/descriptor.proto"
META_FILE: Final = "confluent/meta.proto"

_NAMES: Final = {
    "protobuf": "any api descriptor duration empty field_mask source_context struct timestamp type wrappers",
    "type": "calendar_period color date datetime dayofweek decimal expr fraction interval latlng "
    "localized_text money month phone_number postal_address quaternion timeofday",
}
GOOGLE_FILES: Final = frozenset(
    f"google/{folder}/{name}.proto" for folder, names in _NAMES.items() for name in names.split()
) | {
    f"google/protobuf/{name}.proto"
    for name in ("json_options", "json_enumvalue_options")
    if find_spec(f"google.protobuf.{name}_pb2")  # Only newer versions of the library have them.
}

CONFLUENT_FILES: Final = {
    META_FILE: """
        syntax = "proto3";
        package confluent;
        import "google/protobuf/descriptor.proto";
        message Meta {
          string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4;
        }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
    """,
    "confluent/type/decimal.proto": """
        syntax = "proto3";
        package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }
    """,
    "confluent/type/variant.proto": """
        syntax = "proto3";
        package confluent.type;
        message Variant { bytes metadata = 1; bytes value = 2; }
    """,
    # Confluent's Python client has this second name for the file.
    "confluent/types/decimal.proto": 'syntax = "proto3"; import public "confluent/type/decimal.proto";',
}


@cache
def compiler_files() -> dict[str, str]:
    """The other texts that come with the compiler, such as the features of each language, by their names."""
    root = files("grpc_tools") / "_proto"
    return {
        name: file.read_text("utf-8")
        for folder in ("google/protobuf", "google/protobuf/compiler")
        for file in (root / folder).iterdir()
        if (name := f"{folder}/{file.name}").endswith(".proto") and name not in GOOGLE_FILES
    }


@cache
def google_file(name: str) -> FileDescriptorProto:
    """The descriptor of one of GOOGLE_FILES, as Google's libraries hold it."""
    assert name in GOOGLE_FILES
    with importing("registry"):
        module = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
    return FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
