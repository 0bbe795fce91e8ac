"""The base class of the settings that a plug-in declares, and their validation."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic import ValidationError

from rivven.config.validation_messages import from_pydantic
from rivven.config.value_types import Strict
from rivven_keys.secret_reference import SecretReference

Secret = SecretReference
"""The type of a setting that is written `file:PATH` or `env:NAME`. `reveal()` reads the secret."""


class PluginSettings(Strict):
    """The base of a plug-in's class `Settings`: an immutable pydantic model that refuses unknown keys."""


def settings_arguments(factory: object, given: Mapping[str, object], key: str) -> tuple[PluginSettings, ...]:
    """Returns the validated settings as arguments for a plug-in's factory: none, if it declares none.

    Raises ValueError, whose text begins with `key` and repeats no value.
    """
    model: type[PluginSettings] | None = getattr(factory, "Settings", None)
    if model is None:
        if given:
            raise ValueError(f"{key}: this plug-in has no settings")
        return ()
    try:
        return (model.model_validate(dict(given)),)
    except ValidationError as error:
        problems = (
            f"{'.'.join(map(str, (key, *detail['loc'])))}: {from_pydantic(detail)}"
            for detail in error.errors()
        )
        raise ValueError("; ".join(problems)) from None
