"""Nobody is told to install a stranger's package: the project's name on a public index need not be ours."""

from __future__ import annotations

import re
import tomllib

from rivven_shared.extras import PACKAGES
from tests.architecture.source import ROOT
from tests.architecture.tracked import text_of, tracked

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
EXTRAS = {
    extra: tuple(re.split(r"[^\w.-]", wanted)[0] for wanted in packages)
    for extra, packages in PROJECT["optional-dependencies"].items()
}
TOOLS = {"uv", "pytest", "confluent-kafka[schemaregistry]"}  # for `make lock`, and the examples of tests

INSTALLS = re.compile(r"pip(?<!\wpip)3? install ((?:[^\n`&|;()\"{]|\\\n)+)")
BY_INDEX_NAME = re.compile(r"(?i)rivven([-_.](?!yaml|service)\w+)?(\[[\w,]+\])?([=<>~!]=?.*)?$")


def by_index_name(text: str) -> list[str]:
    """What a text has `pip install` look up in an index."""
    found = []
    for arguments in INSTALLS.findall(text):
        words = re.sub(r"\\\n|['\"]", " ", arguments).split()
        found += [
            word for word in words if re.match(r"[A-Za-z]", word) and not re.search(r"[/]|\.whl$", word)
        ]
    return found


def test_distribution_is_named_rivven_broker_and_installs_only_the_rivven_command() -> None:
    assert PROJECT["name"] == "rivven-broker"
    assert list(PROJECT["scripts"]) == ["rivven"]


def test_missing_extra_hints_list_the_same_packages_as_pyproject_toml() -> None:
    assert {extra: names for extra, names in EXTRAS.items() if extra != "all"} == PACKAGES


def test_no_install_instruction_fetches_the_project_by_name_from_a_public_index() -> None:
    here = "tests/architecture/test_installation.py"
    found = {}
    for name in tracked():
        if name.endswith(".lock") or name == here:
            continue
        text = text_of(name)
        ours = [word for word in by_index_name(text) if BY_INDEX_NAME.match(word)]
        ours += re.findall(rf"rivven(?<!\wrivven)(?:-broker)?\[(?:{'|'.join(EXTRAS)})\]", text)
        if ours:
            found[name] = ours
    assert not found


def test_documented_pip_commands_name_only_packages_of_the_declared_extras() -> None:
    known = {name for packages in EXTRAS.values() for name in packages} | TOOLS
    pages = [name for name in tracked() if name.endswith((".md", ".yaml")) or name == "Makefile"]
    named = {word for name in pages for word in by_index_name(text_of(name))}
    assert {"boto3", "hvac", "PyJWT", "cedarpy"} <= named <= known


def test_install_instruction_patterns_match_their_sample_violations() -> None:
    for line in ("pip install 'rivven[aws]'", "pip install -U rivven", "pip3 install rivven-broker==1.0"):
        assert [word for word in by_index_name(line) if BY_INDEX_NAME.match(word)], line
    for line in (
        "pip install .",
        "pip install PATH/rivven_broker-0.1.0-py3-none-any.whl",
        "pip install ./rivven",
    ):
        assert not by_index_name(line), line
