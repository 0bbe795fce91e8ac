"""Everything of `interface.yaml` is still there: commands and their options, exit codes, routes of the Admin
API and the fields of their answers, keys and settings of the configuration, names that programs and packages
import."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from pathlib import Path

import pytest

from tests.golden.released.interface import (
    RECORDED,
    answers,
    commands,
    configuration,
    exit_codes,
    openapi_document,
    routes,
)


def gone(released: Mapping[str, str], now: Mapping[str, set[str]]) -> list[str]:
    """Groups that are not there, and words that are no longer in theirs."""
    return [
        f"{group}: {word or 'all of it'}"
        for group, words in released.items()
        for word in (words.split() if group in now else [""])
        if word not in now.get(group, set())
    ]


def test_released_commands_and_options_still_exist() -> None:
    assert not gone(RECORDED["commands"], dict(commands()))


def test_released_exit_codes_are_unchanged() -> None:
    assert RECORDED["exit_codes"].items() <= exit_codes().items()


def test_released_configuration_keys_and_settings_still_exist() -> None:
    assert not set(RECORDED["configuration"].split()) - configuration()


def test_released_python_names_can_still_be_imported() -> None:
    assert not [
        f"{module}.{name}"
        for module, names in RECORDED["names"].items()
        for name in names.split()
        if not hasattr(import_module(module), name)
    ]


@pytest.mark.slow
def test_released_admin_api_routes_and_fields_still_exist(tmp_path: Path) -> None:
    document = openapi_document(tmp_path / "broker")
    assert not gone(RECORDED["routes"], routes(document))
    assert not gone(RECORDED["answers"], answers(document))


def test_interface_comparison_reports_every_removed_name() -> None:
    now = {"one": {"a"}, "two": {"b"}}
    assert gone({"one": "a", "two": "b"}, now) == []
    assert gone({"one": "a c", "three": "b"}, now) == ["one: c", "three: all of it"]
