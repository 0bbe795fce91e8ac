"""Key paths of the configuration, such as ``listeners[0].bind``, and the models that describe them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import get_args

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from rivven.config.models import Config


def key_path(location: Sequence[int | str]) -> str:
    """Format a location as the key path that error messages show, such as ``listeners[0].bind``."""
    path = ""
    for part in location:
        path += f"[{part}]" if isinstance(part, int) else f".{part}" if path else part
    return path


def fields_below_key(location: Sequence[int | str]) -> list[str]:
    """The keys known below a key path (list indexes are skipped)."""
    model = model_for_key_path(location)
    return list(fields_of(model)) if model else []


def fields_of(model: type[BaseModel]) -> dict[str, FieldInfo]:
    """A section's fields, by their keys in the file."""
    return {info.alias or name: info for name, info in model.model_fields.items() if not info.exclude}


def model_for_key_path(location: Sequence[int | str]) -> type[BaseModel] | None:
    """The model that describes the mapping at a key path; None where there is none."""
    model: type[BaseModel] = Config
    for part in location:
        if isinstance(part, int):
            continue
        info = fields_of(model).get(part)
        inner = _unwrap_model_type(info.annotation) if info else None
        if inner is None:
            return None
        model = inner
    return model


def _unwrap_model_type(annotation: object) -> type[BaseModel] | None:
    """The model inside ``Model``, ``Model | None`` or ``list[Model]``."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    for argument in get_args(annotation):
        model = _unwrap_model_type(argument)
        if model is not None:
            return model
    return None
