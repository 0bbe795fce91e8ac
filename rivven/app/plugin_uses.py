"""The five kinds of plug-ins, and which ones a configuration uses.

It reports installed plug-ins that have no effect, and shows the settings of the others without secrets.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from rivven.app.audit.auditing import AUDIT_SINKS
from rivven.config.models import Config
from rivven.config.plugin_settings import settings_model_of, validate_settings
from rivven.core.plugin_lookup import Extensions, InstalledPlugin, UnknownExtension
from rivven.identity.mechanism_loader import AUTHENTICATORS
from rivven.identity.password_provider import why_no_lookup
from rivven.identity.providers.provider_loader import (
    PASSWORD_PROVIDERS,
    load_password_provider,
    no_lookup_warning,
)
from rivven.keys.loader import PROVIDERS, check_providers
from rivven.rights.authorizer_loader import AUTHORIZERS
from rivven.telemetry.redaction import redact_settings
from rivven.text import HIDDEN

_HOW_TO_SELECT = {
    PASSWORD_PROVIDERS: "auth.password_provider does not name it",
    AUTHENTICATORS: "no listener offers it; add it to a listener's sasl",
    AUTHORIZERS: "authorization.authorizers does not list it",
    PROVIDERS: "storage.encryption.key_source does not name it",
    AUDIT_SINKS: "audit.output has no output of this type",
}
_KINDS = {kind.group: kind for kind in _HOW_TO_SELECT}


class _Use(NamedTuple):
    """A name that the configuration selects, and the path to its settings."""

    kind: Extensions
    name: str
    path: tuple[int | str, ...]


def _uses_of(config: Config) -> Iterator[_Use]:
    if (provider := config.auth.password_provider) is not None:
        yield _Use(PASSWORD_PROVIDERS, provider.name, ("auth", "password_provider", "settings"))
    for name in config.offered_mechanisms:
        yield _Use(AUTHENTICATORS, name, ("auth", "mechanism_settings", name))
    for name in config.authorization.all_authorizers:
        yield _Use(AUTHORIZERS, name, ("authorization", "authorizer_settings", name))
    encryption = config.storage.encryption
    yield _Use(PROVIDERS, encryption.key_source, ("storage", "encryption", "options"))
    if encryption.previous is not None:
        yield _Use(
            PROVIDERS, encryption.previous.key_source, ("storage", "encryption", "previous", "options")
        )
    for index, output in enumerate(config.audit.output):
        yield _Use(AUDIT_SINKS, output.type, ("audit", "output", index, "options"))


def plugin_warnings(config: Config, installed: Sequence[InstalledPlugin]) -> Iterator[str]:
    """Yields a line for each installed plug-in that has no effect. It imports none that is not selected."""
    for plugin in installed:
        if reason := _why_without_effect(plugin, config, installed):
            yield f"the plug-in {plugin} has no effect: {reason}"


def _why_without_effect(plugin: InstalledPlugin, config: Config, installed: Sequence[InstalledPlugin]) -> str:
    kind = _KINDS.get(plugin.group)
    if kind is None:
        near = difflib.get_close_matches(plugin.group, _KINDS, n=1, cutoff=0)
        return f"the broker reads no such group of entry points; did you mean {near[0]}?"
    name = kind.selected_as(plugin.name)
    if kind is AUTHENTICATORS and name == "PLAIN":
        return "PLAIN is built in; to check its passwords, write a password provider"
    if kind.is_built_in(name):
        return f"{name} is built in, and cannot be replaced; give it another name"
    if name != plugin.name and any((each.group, each.name) == (plugin.group, name) for each in installed):
        return f"another is installed as {name}"
    if not any((use.kind, use.name) == (kind, name) for use in _uses_of(config)):
        return _HOW_TO_SELECT[kind]
    if kind is AUDIT_SINKS and not config.audit.enabled:
        return "audit.enabled is false"
    if kind is PROVIDERS and not config.storage.encryption.enabled:
        return _key_provider_problem(config, name)
    return ""


def _key_provider_problem(config: Config, name: str) -> str:
    """Without `enabled`, a start does not load the provider, but the first encrypted topic does."""
    try:
        check_providers(config.storage.encryption, only=name)
    except UnknownExtension as error:
        return str(error)
    return ""


def lookup_warnings(config: Config) -> Iterator[str]:
    """Yields the start's warning for a password provider that cannot look users up."""
    section = config.auth.password_provider
    if section is not None:
        with suppress(UnknownExtension):  # That is an error of the check, not a warning.
            if problem := why_no_lookup(load_password_provider(section)):
                yield no_lookup_warning(section.name, problem)


def describe_configuration(config: Config) -> dict[str, Any]:
    """Returns the whole configuration to be shown. A plug-in's values appear only once it has accepted them,
    because until then any of them may be a secret that was written in place of its reference.
    """
    described = config.model_dump(mode="json", by_alias=True)
    for use in _uses_of(config):
        section: Any = described
        for part in use.path[:-1]:
            section = section[part]
        if values := section.get(use.path[-1]):
            section[use.path[-1]] = _shown_settings(use, values)
    return described


def _shown_settings(use: _Use, values: Mapping[str, Any]) -> object:
    try:
        model = settings_model_of(use.kind.load(use.name))
        if model is not None:
            return redact_settings(
                validate_settings(model, values, "").model_dump(mode="json", by_alias=True)
            )
    except Exception:  # noqa: BLE001, S110 - `rivven config check` says what is wrong.
        pass
    return dict.fromkeys(values, HIDDEN)
