"""Gives a plug-in of any kind its settings, and builds it. Only a broker that uses a plug-in imports this.

A factory that declares `Settings` is called with them. Any other is called as its kind always was.
Every failure is a `BadPlugin`: one line that begins with the configuration's key, and holds no secret.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from rivven.config.plugin_settings import PluginSettings, read_secrets, settings_model_of, validate_settings
from rivven.core.plugin_lookup import BadPlugin, describe_error
from rivven.telemetry.redaction import redact_text


def load_settings(factory: object, values: Mapping[str, Any], key: str) -> PluginSettings | None:
    """Validates the section at `key`, and reads its secrets. Returns None if the plug-in declares none."""
    model = settings_model_of(factory)
    if model is None:
        return None
    try:
        settings = validate_settings(model, values, key)
        read_secrets(settings, key)
    except ValueError as error:
        raise BadPlugin(str(error)) from None
    except Exception as error:  # noqa: BLE001 - The plug-in's own validators may raise anything.
        raise BadPlugin(f"{key}: the settings cannot be checked: {describe_error(error)}") from None
    return settings


def require_no_settings(name: str, values: Mapping[str, Any], key: str) -> None:
    """Refuses settings for a plug-in that would never get them."""
    if values:
        raise BadPlugin(f"{key}: {name} takes no settings; it has no class Settings based on PluginSettings")


def text_options(values: Mapping[str, Any], key: str) -> dict[str, str]:
    """Returns the `options` of a key provider or an audit output that declares no settings."""
    for name, value in values.items():
        if not isinstance(value, str):
            raise BadPlugin(f"{key}.{name}: must be a text; true, false and null are texts only in quotes")
    return dict(values)


def build(name: str, key: str, call: Callable[[], Any], methods: Iterable[str] = ()) -> Any:
    """Calls a plug-in's factory, and checks that its result has these methods."""
    try:
        plugin = call()
    except ValueError as error:
        reason = " ".join(redact_text(str(error)).split())
        raise BadPlugin(f"{key}: {name} refuses its settings: {reason}") from None
    except (Exception, SystemExit) as error:  # noqa: BLE001 - It is foreign code.
        raise BadPlugin(f"{key}: {name} cannot be created: {describe_error(error)}") from None
    for method in methods:
        if not callable(getattr(plugin, method, None)):
            raise BadPlugin(f"{key}: {name} has no method {method}")
    return plugin
