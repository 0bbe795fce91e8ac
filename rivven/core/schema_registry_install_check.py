"""Finds out whether the extra `registry` is installed."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path
from typing import Final

_REGISTRY_MODULES: Final = (
    "avro",
    "fastavro",
    "google.protobuf",
    "google.type",
    "grpc_tools",
    "jsonschema_rs",
)


def has_registry_extra() -> bool:
    """Whether schemas can be parsed. It imports nothing, because only worker processes need the libraries."""
    return all(map(_is_installed, _REGISTRY_MODULES))


def _is_installed(module: str) -> bool:
    # find_spec would import the parent of a dotted name.
    parent, _, child = module.partition(".")
    if (spec := find_spec(parent)) is None:
        return False
    return not child or any(Path(folder, child).is_dir() for folder in spec.submodule_search_locations or ())
