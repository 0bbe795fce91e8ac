"""Names in a configuration find built-in and installed implementations, through one loader."""

from __future__ import annotations

import sys
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from rivven.core import plugin_lookup
from rivven.core.plugin_lookup import Extensions, UnknownExtension
from rivven.identity.mechanism_loader import AUTHENTICATORS, load_authenticators
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer_loader import AUTHORIZERS, AuthorizerSettings, load_authorizers

THEIRS = """
def factory(settings, rules):
    return ("theirs", settings, rules)
"""


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A distribution in a directory of its own, found through the ordinary metadata machinery."""
    (tmp_path / "their_engine.py").write_text(THEIRS)
    info = tmp_path / "their_engine-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: their-engine\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[rivven.authorizers]\ntheirs = their_engine:factory\nacl = their_engine:factory\n"
        "gone = their_engine:missing\n"
    )
    monkeypatch.syspath_prepend(str(tmp_path))
    yield
    sys.modules.pop("their_engine", None)


def test_built_in_authorizer_is_loaded_by_name() -> None:
    engines = load_authorizers(["acl"], AuthorizerSettings(True), lambda: (1, ()))
    assert isinstance(engines["acl"], AclAuthorizer)


def test_built_in_sasl_mechanisms_are_loaded_by_name() -> None:
    loaded = load_authenticators(["SCRAM-SHA-256", "SCRAM-SHA-512"])
    assert list(loaded) == ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert all(callable(factory) for factory in loaded.values())


def test_unknown_extension_name_is_refused_with_the_nearest_known_one() -> None:
    with pytest.raises(
        UnknownExtension, match=r"'SCRAM-SHA-265' is not known; did you mean 'SCRAM-SHA-256'\?"
    ):
        AUTHENTICATORS.load("SCRAM-SHA-265")
    with pytest.raises(UnknownExtension, match="'zzz' is not known; known: acl"):
        AUTHORIZERS.load("zzz")


@pytest.mark.usefixtures("installed")
def test_installed_extension_is_found_and_built_like_a_built_in_one() -> None:
    settings = AuthorizerSettings()
    chain = load_authorizers(["acl", "theirs"], settings, lambda: (1, ()))
    assert isinstance(chain["acl"], AclAuthorizer), "a built-in name cannot be taken over"
    assert chain["theirs"][:2] == ("theirs", settings)  # type: ignore[index]
    assert AUTHORIZERS.names() == ["acl", "rbac", "cedar", "gone", "theirs"]


@pytest.mark.usefixtures("installed")
def test_installed_extension_whose_target_does_not_exist_is_refused() -> None:
    with pytest.raises(UnknownExtension, match="their_engine:missing does not exist"):
        AUTHORIZERS.load("gone")


def test_extension_with_a_missing_package_names_what_to_install() -> None:
    ours = Extensions("rivven.authorizers", {"policy": "no_such_package_here:make"}, {"policy": "cedar"})
    with pytest.raises(UnknownExtension, match=r"No module named .*; \S+ -m pip install cedarpy$"):
        ours.load("policy")


def test_extension_that_cannot_be_imported_is_refused() -> None:
    with pytest.raises(UnknownExtension, match="cannot be imported"):
        Extensions("rivven.authorizers", {"x": "no_such_package_here:make"}).load("x")


def test_extension_name_provided_by_two_packages_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def points(group: str, name: str) -> list[EntryPoint]:
        return [EntryPoint(name, f"{package}:make", group) for package in ("one", "two")]

    monkeypatch.setattr(plugin_lookup, "entry_points", points)
    with pytest.raises(UnknownExtension, match="registered twice"):
        AUTHORIZERS.load("policy")
