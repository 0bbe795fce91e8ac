"""Reads `auth.oidc.issuers_file`, a YAML file with the key `issuers`, as strictly as the configuration.

It only reads and checks. The broker watches the file for changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydantic import Field, ValidationError

from rivven.config.errors import ConfigError, ConfigProblem
from rivven.config.load import PROBLEMS_MAX, parse_yaml, read_yaml
from rivven.config.oidc import ISSUERS_MAX, OidcIssuerConfig
from rivven.config.setting_paths import key_path
from rivven.config.validation_messages import from_pydantic
from rivven.config.value_types import Strict


class _IssuersFile(Strict):
    """The content of the file of OpenID Connect issuers."""

    issuers: list[OidcIssuerConfig] = Field(default=[], max_length=ISSUERS_MAX)


def read_issuers(path: Path) -> list[OidcIssuerConfig]:
    """The issuers of the file. Raises ConfigError with every problem."""
    return _validate_issuers(read_yaml(path), str(path))


def parse_issuers(text: bytes, source: str) -> list[OidcIssuerConfig]:
    """The issuers in the text of a file; see `read_issuers`."""
    return _validate_issuers(parse_yaml(text, source), source)


def _validate_issuers(content: dict[str, Any], source: str) -> list[OidcIssuerConfig]:
    if content.get("issuers", []) is None:  # the key with every line below it commented out
        content = {}
    try:
        return _IssuersFile.model_validate(content).issuers
    except ValidationError as error:
        details = error.errors(include_url=False, include_input=False)
    raise ConfigError(
        [
            ConfigProblem(source, key_path(detail["loc"]), _validation_error_reason(detail))
            for detail in details[:PROBLEMS_MAX]
        ]
    )


def _validation_error_reason(detail: Mapping[str, Any]) -> str:
    if detail["type"] == "extra_forbidden":
        return f"unknown key; known here: {', '.join(OidcIssuerConfig.model_fields)}"
    return from_pydantic(detail)
