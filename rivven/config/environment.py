"""RIVVEN_* environment variables as configuration keys.

``RIVVEN_LISTENERS__0__BIND`` is ``listeners[0].bind``: levels are separated by two underscores. Below
BROKER a single underscore stands for a dot: ``RIVVEN_BROKER__NUM_PARTITIONS`` is
``broker.num.partitions``. Lists of names are separated by commas. A variable with ``__`` that names no key
is refused; others are left alone, because platforms set such variables for a service called rivven
(RIVVEN_SERVICE_HOST). `ignored_variables` reports those that nearly name a key.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import Any

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.errors import ConfigError, ConfigProblem
from rivven.config.setting_paths import fields_below_key, fields_of, key_path, model_for_key_path

ENVIRONMENT_PREFIX = "RIVVEN_"
OVERRIDES_MAX = 500  # variables; every key of the file several times over
"""Limit (Configuration): `RIVVEN_` variables. Refusal: exit code 3; the error names file and key."""


def apply_environment_overrides(env: Mapping[str, str], data: dict[str, Any]) -> dict[str, str]:
    """Write the variables into `data` (nested, in place); returns key path -> variable name for error
    messages.

    Raises ConfigError for a variable that names no key.
    """
    origins: dict[str, str] = {}
    for variable in sorted(env):
        if not is_configuration_variable(variable):
            continue
        if len(origins) >= OVERRIDES_MAX:
            raise ConfigError(
                [
                    ConfigProblem(
                        "environment", "", f"more than {OVERRIDES_MAX} {ENVIRONMENT_PREFIX} variables"
                    )
                ]
            )
        try:
            origins[_set_key_from_variable(data, _name_parts(variable), env[variable])] = variable
        except ValueError as error:
            raise ConfigError([ConfigProblem(f"environment variable {variable}", "", str(error))]) from None
    return origins


def is_configuration_variable(variable: str) -> bool:
    """Whether the variable is read as a key of the configuration, and refused if it names none."""
    if not variable.startswith(ENVIRONMENT_PREFIX):
        return False
    parts = _name_parts(variable)
    # An operator may have unrelated variables with these three names, and a string cannot set a section.
    return len(parts) > 1 or (
        parts[0] in fields_below_key(()) and parts[0] not in ("broker", "cluster", "processes")
    )


def broker_setting_variable(name: str) -> str:
    """Returns the variable that sets a broker setting."""
    file_key = BROKER_SETTINGS[name].file_key
    key = file_key.replace(".", "__") if file_key else f"broker__{name.replace('.', '_')}"
    return ENVIRONMENT_PREFIX + key.upper()


def _name_parts(variable: str) -> list[str]:
    return variable.removeprefix(ENVIRONMENT_PREFIX).lower().split("__")


def _set_key_from_variable(data: dict[str, Any], parts: list[str], text: str) -> str:
    """Sets one configuration key from an environment variable, and returns the key's path.

    A list may be extended by one entry at a time.
    """
    location: list[int | str] = []
    section: Any = data
    if parts[0] == "broker":
        name = ".".join(parts[1:]).replace("_", ".")
        if len(parts) > 2:
            near = difflib.get_close_matches(name, BROKER_SETTINGS, n=1)
            hint = f"; did you mean {broker_setting_variable(near[0])}?" if near else ""
            raise ValueError(f"below BROKER, a single underscore stands for a dot{hint}")
        _child_section(section, "broker", {})[name] = text
        return f"broker.{name}"
    for depth, part in enumerate(parts):
        last = depth == len(parts) - 1
        if isinstance(section, list):
            section = _list_entry(section, part)
            location.append(int(part))
            if last:
                raise ValueError(
                    "the environment variable names a whole entry of a list; add __KEY for one of the"
                    " entry's keys"
                )
            continue
        kind = _key_type_text(location, part)
        location.append(part)
        if last:
            section[part] = _parse_value(kind, text)
        else:
            section = _child_section(section, part, [] if kind.startswith("list") else {})
    return key_path(location)


def _list_entry(entries: list[Any], part: str) -> Any:
    if not re.fullmatch(r"[0-9]{1,3}", part):
        raise ValueError(f"{part!r} in the environment variable's name is not the number of a list entry")
    index = int(part)
    if index > len(entries):
        raise ValueError(f"the configuration's list has no entry {index}; the next one is {len(entries)}")
    if index == len(entries):
        entries.append({})
    if not isinstance(entries[index], dict):
        raise ValueError(f"entry {index} of the configuration's list is not a mapping")
    return entries[index]


def _child_section(section: Any, part: str, empty: Any) -> Any:
    if not isinstance(section, dict):
        raise ValueError(
            f"the environment variable's name goes on below {part!r}, where the configuration has no keys"
        )
    if section.get(part) is None:
        section[part] = empty
    if type(section[part]) is not type(empty):
        raise ValueError(
            f"{part!r} in the configuration is not a {'list' if empty == [] else 'mapping'}, so the"
            " environment variable cannot set a part of it"
        )
    return section[part]


def _key_type_text(location: list[int | str], part: str) -> str:
    """Returns a key's type annotation as text. Raises ValueError, with the nearest key, if it is unknown."""
    model = model_for_key_path(location)
    known = fields_below_key(location)
    if model is None or part not in known:
        near = difflib.get_close_matches(part, known, n=1)
        hint = (
            f"; did you mean {near[0].upper()}?"
            if near
            else f"; known here: {', '.join(known)}"
            if known
            else ""
        )
        raise ValueError(f"no such key: {key_path([*location, part])}{hint}")
    annotation = fields_of(model)[part].annotation
    return (
        annotation.__name__
        if isinstance(annotation, type) and not hasattr(annotation, "__args__")
        else str(annotation)
    )


def _parse_value(kind: str, text: str) -> object:
    """Convert a text for its key. Lists of names are split at commas; the rest is read as in the file."""
    if kind.startswith(("list[str]", "list[typing.Annotated[str,")):
        return [part.strip() for part in text.split(",")] if text.strip() else []
    return text.strip() if kind in ("bool", "int", "float") else text
