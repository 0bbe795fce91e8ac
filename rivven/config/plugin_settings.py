"""The settings that a plug-in of any kind declares, and their validation.

The configuration keeps a plug-in's section as it was written, because only the plug-in knows its keys.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from pydantic import BaseModel, ValidationError

from rivven.config.secrets import SecretReference
from rivven.config.setting_paths import fields_of, key_path
from rivven.config.validation_messages import from_pydantic
from rivven.config.value_types import Strict
from rivven.text import remember_secret
from rivven_shared.secret_text import password_in, secret_in

if TYPE_CHECKING:
    from pydantic_core import ErrorDetails

_PROBLEMS_SHOWN = 10


class PluginSettings(Strict):
    """The base of a plug-in's class `Settings`: an immutable pydantic model that refuses unknown keys."""


class Secret(SecretReference):
    """A setting that says where a secret is: `file:PATH` or `env:NAME`. It prints as that reference."""

    __slots__ = ()

    def read(self) -> str:
        """Reads the secret anew, without its final line break. Raises ValueError."""
        return self.reveal(password_in)

    def reveal(self, extract: Callable[[str, object], str] = secret_in) -> str:
        """As `read`. The broker's log hides the secret from then on."""
        secret = super().reveal(extract)
        remember_secret(secret)
        return secret


def settings_model_of(factory: object) -> type[PluginSettings] | None:
    """Returns the settings that a plug-in declares. An attribute `Settings` of another type is its own."""
    model = getattr(factory, "Settings", None)
    return model if isinstance(model, type) and issubclass(model, PluginSettings) else None


def validate_settings(model: type[PluginSettings], values: Mapping[str, Any], key: str) -> PluginSettings:
    """Validates the section at `key`. Raises ValueError, which names each wrong key but no value."""
    try:
        return model.model_validate(dict(values))
    except ValidationError as error:
        details = error.errors(include_url=False, include_input=False)[:_PROBLEMS_SHOWN]
    raise ValueError("; ".join(_problem_text(model, detail, key) for detail in details))


def read_secrets(settings: PluginSettings, key: str) -> None:
    """Reads every secret once, so that a missing file stops the start. Raises ValueError."""
    for location, secret in _secrets_in(settings, (key,)):
        try:
            secret.read()
        except ValueError as error:
            raise ValueError(f"{key_path(location)}: {error}") from None


def _problem_text(model: type[PluginSettings], detail: ErrorDetails, key: str) -> str:
    location, reason = detail["loc"], from_pydantic(detail)
    if detail["type"] == "extra_forbidden" and len(location) == 1:
        known = sorted(fields_of(model))
        near = difflib.get_close_matches(str(location[0]), known, n=1)
        reason += f" (did you mean {near[0]}?)" if near else f" (known here: {', '.join(known) or 'none'})"
    return f"{key_path((key, *location))}: {reason}"


def _secrets_in(
    value: object, location: tuple[int | str, ...]
) -> Iterator[tuple[tuple[int | str, ...], Secret]]:
    if isinstance(value, Secret):
        yield location, value
    elif isinstance(value, BaseModel | Mapping):
        for name, inner in dict(value).items():
            yield from _secrets_in(inner, (*location, str(name)))
    elif isinstance(value, list | tuple | set | frozenset):
        for index, inner in enumerate(value):
            yield from _secrets_in(inner, (*location, index))
