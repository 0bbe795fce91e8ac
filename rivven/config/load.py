"""Loads and strictly checks the configuration: the YAML file, then RIVVEN_* variables, then command options.

Every problem is reported with its source (file or environment variable), key path and reason. It never logs,
prints or keeps a secret, and does not repeat a refused value that could be one.
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.environment import ENVIRONMENT_PREFIX, apply_environment_overrides
from rivven.config.errors import ConfigError, ConfigProblem
from rivven.config.models import Config
from rivven.config.rehearsal import is_rehearsal, isolate
from rivven.config.setting_paths import fields_below_key, key_path
from rivven.config.validation_messages import from_pydantic
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:
    from pydantic_core import ErrorDetails

CONFIG_BYTES_MAX = (
    1_048_576  # a hundred times the largest sensible file; stops a wrong path from filling memory
)
"""Limit (Configuration): configuration file, in bytes. Refusal: exit code 3; the error names file and key."""

KAFKA_SETTINGS_MAX = 500  # more than Kafka has: each gets its advice
PROBLEMS_MAX = 20  # more problems would bury the first

_ELSEWHERE = {
    "cluster.quic": "nodes do not use QUIC; remove this section, and write `transport: tcp`",
    "dev": "the development profile is chosen on the command line: rivven server --dev",
    "rehearsal": "a rehearsal is made on the command line: rivven cluster restore --rehearse",
    "sources": "sources run beside the broker: put this section into a file of its own, and run "
    "`rivven connect --config FILE`; `rivven rules` masks fields for readers",
    "transforms": "transforms run beside the broker: put this section into a file of its own, and run "
    "`rivven connect --config FILE`",
    "users": "put this section into a file of its own, and name that as auth.users_file",
    "roles": "put this section into a file of its own, and name that as authorization.rbac.file",
}
"""Unknown keys that people are likely to try, each with advice on what to write instead."""

_LISTENERS_EXAMPLE = (
    "listeners: [{name: main, protocol: tls, bind: '0.0.0.0:9092', advertised: 'broker.example.com:9092'}]"
)


def load(
    path: Path | None,
    env: Mapping[str, str],
    overrides: Mapping[str, object] | None = None,
    dev: bool = False,
    dev_port: int | None = None,
) -> Config:
    """The configuration from `path` (None: no file), the RIVVEN_* variables in `env` and `overrides` (by
    top-level key).

    `dev` starts from the development profile instead of from nothing, on `dev_port` if given. Raises
    ConfigError with every problem found.
    """
    source = str(path) if path else "environment"
    # A section with only comments is read as null, and treated as absent.
    content = {key: value for key, value in (read_yaml(path) if path else {}).items() if value is not None}
    data = {**_development_defaults(content, env, overrides or {}, dev_port), **content} if dev else content
    written_dir = content.get("data_dir")
    origins = apply_environment_overrides(env, data)
    data.update(overrides or {})
    # A file that names another data directory belongs to that node, and so do its ports.
    own_file = _is_same_directory(written_dir, data.get("data_dir"))
    return validate(data, source, origins, dev=dev, own_file=own_file)


def _is_same_directory(one: object, other: object) -> bool:
    if not isinstance(one, str | Path) or not isinstance(other, str | Path):
        return False
    return os.path.abspath(os.path.expanduser(one)) == os.path.abspath(os.path.expanduser(other))


def validate(
    data: Mapping[str, object],
    source: str,
    origins: Mapping[str, str] | None = None,
    *,
    dev: bool = False,
    own_file: bool = True,
) -> Config:
    """Check a mapping as the file would hold it; `origins` maps key paths to the variable that set them.

    If the data directory is a rehearsal, the result is isolated from production. It keeps the ports only of
    its `own_file`.
    """
    for key in ("dev", "rehearsal"):
        if key in data:
            raise ConfigError([ConfigProblem(source, key, f"unknown key: {_ELSEWHERE[key]}")])
    unknown = _unknown_broker_settings(data.get("broker"), source, origins or {})
    if unknown:
        raise ConfigError(unknown)
    try:
        config = Config.model_validate({**data, "dev": dev})
        return isolate(config, keeps_ports=own_file) if is_rehearsal(config.data_dir) else config
    except ValidationError as error:
        details = error.errors(include_url=False, include_input=False)
    problems = [_config_problem(detail, source, origins or {}) for detail in details[:PROBLEMS_MAX]]
    raise ConfigError(problems) from None


def _unknown_broker_settings(
    settings: object, source: str, origins: Mapping[str, str]
) -> list[ConfigProblem]:
    """Report all unknown settings at once, because a copied server.properties has many."""
    if not isinstance(settings, Mapping):
        return []
    names = [str(name) for name in settings if name not in BROKER_SETTINGS]
    if not names:
        return []
    from rivven.config.server_properties import unknown_setting_advice

    return [
        ConfigProblem(
            _origin_of_key(f"broker.{name}", source, origins), f"broker.{name}", unknown_setting_advice(name)
        )
        for name in names[:KAFKA_SETTINGS_MAX]
    ]


def read_yaml(path: Path) -> dict[str, Any]:
    """The mapping a YAML file holds; raises ConfigError when it cannot be read, is too large, or repeats a
    key."""
    try:
        with path.open("rb") as file:
            text = file.read(CONFIG_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError([ConfigProblem(str(path), "", why_failed(error))]) from None
    if len(text) > CONFIG_BYTES_MAX:
        raise ConfigError([ConfigProblem(str(path), "", f"larger than {CONFIG_BYTES_MAX} bytes")])
    return parse_yaml(text, str(path))


def parse_yaml(text: bytes, source: str) -> dict[str, Any]:
    """The mapping in a YAML text; see `read_yaml`."""
    from rivven.config.strict_yaml import (
        YamlProblem,
        parse_mapping,
    )  # PyYAML is only needed where there is a file

    try:
        return parse_mapping(text)
    except YamlProblem as error:
        raise ConfigError([ConfigProblem(source, error.where, error.reason)]) from None


def _development_defaults(
    content: Mapping[str, object], env: Mapping[str, str], overrides: Mapping[str, object], port: int | None
) -> dict[str, object]:
    from rivven.config.development import DEV_PORT, development_settings

    # The profile names files below the data directory, so it has to know what will override it.
    from_file = content.get("data_dir", "data")
    data_dir = overrides.get("data_dir", env.get(f"{ENVIRONMENT_PREFIX}DATA_DIR", from_file))
    return development_settings(Path(str(data_dir)), port=DEV_PORT if port is None else port)


def _config_problem(detail: ErrorDetails, source: str, origins: Mapping[str, str]) -> ConfigProblem:
    if detail["loc"][:1] == ("alone_in",):
        detail = {**detail, "loc": ("cluster", *detail["loc"][1:])}
    location = detail["loc"]
    key = key_path(location)
    reason = _error_reason(detail, key)
    if not key and ": " in reason:  # cross checks name their key themselves
        key, reason = reason.split(": ", 1)
    return ConfigProblem(_origin_of_key(key, source, origins), key, reason)


def _origin_of_key(key: str, source: str, origins: Mapping[str, str]) -> str:
    """Where a key was given: the file, or the variable that set it."""
    variable = next(
        (name for path, name in origins.items() if key == path or key.startswith(path + ".")), None
    )
    return f"environment variable {variable}" if variable else source


def _error_reason(detail: ErrorDetails, key: str) -> str:
    match detail["type"]:
        case "extra_forbidden":
            return _unknown_key_reason(detail["loc"], key)
        case "missing" if key == "listeners":
            return f"is required, as in `{_LISTENERS_EXAMPLE}`; `rivven config sample` prints a whole file"
        case "list_type":
            return "must be a list: [one, two]"
    return from_pydantic(detail)


def _unknown_key_reason(location: tuple[int | str, ...], key: str) -> str:
    if key in _ELSEWHERE:
        return f"unknown key: {_ELSEWHERE[key]}"
    known = fields_below_key(location[:-1])
    near = difflib.get_close_matches(str(location[-1]), known, n=1)
    if near:
        return f"unknown key; did you mean {near[0]}?"
    if str(location[-1]) in BROKER_SETTINGS:
        return "unknown key; Kafka's settings stand under broker:"
    return f"unknown key; known here: {', '.join(sorted(known))}"


__all__ = [
    "ENVIRONMENT_PREFIX",
    "ConfigError",
    "ConfigProblem",
    "load",
    "parse_yaml",
    "read_yaml",
    "validate",
]
