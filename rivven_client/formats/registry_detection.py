"""Finds out whether a format needs a registry, without importing the formats that do."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from rivven_client.formats import Format

if TYPE_CHECKING:
    from rivven_client.formats.schemas import RegistryFormat, SchemaCodec
    from rivven_client.profile import Profile


def as_registry_format[Value](values: Format[Value]) -> RegistryFormat[Value] | None:
    """Returns the value format if it uses a schema registry, and otherwise None."""
    return cast("RegistryFormat[Value]", values) if hasattr(values, "for_profile") else None


def codec_of[Value](values: Format[Value], profile: Profile) -> SchemaCodec[Value] | None:
    registered = as_registry_format(values)
    return None if registered is None else registered.codec(profile)
