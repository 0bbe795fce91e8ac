"""The optional package is asked for when needed, and missing it names what to install."""

import importlib
from collections.abc import Iterator

import pytest

from rivven.rights.cedar import cedarpy_wrapper


@pytest.fixture
def forgotten() -> Iterator[None]:
    cedarpy_wrapper.cedarpy.cache_clear()
    yield
    cedarpy_wrapper.cedarpy.cache_clear()


def test_missing_cedar_package_is_named_in_the_error(
    forgotten: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    def missing(name: str) -> None:
        raise ImportError(f"no module named {name}")

    monkeypatch.setattr(importlib, "import_module", missing)
    with pytest.raises(cedarpy_wrapper.CedarMissing, match="needs a package: no module named cedarpy"):
        cedarpy_wrapper.parse_schema("")


def test_cedar_errors_are_reported_in_one_line() -> None:
    with pytest.raises(cedarpy_wrapper.CedarRefused) as caught:
        cedarpy_wrapper.parse_schema("entity\n\nentity")
    assert "\n" not in str(caught.value)
    with pytest.raises(cedarpy_wrapper.CedarRefused):
        cedarpy_wrapper.compile_policies({"x": {"effect": "nothing"}})


def test_cedar_schema_actions_are_listed_with_their_parent_groups() -> None:
    schema = cedarpy_wrapper.parse_schema(
        "entity User, Topic; action anything; "
        "action Read in [anything] appliesTo { principal: User, resource: Topic };"
    )
    parents = {entity["uid"]["id"]: entity["parents"] for entity in cedarpy_wrapper.action_entities(schema)}
    assert parents == {"anything": [], "Read": [{"type": "Action", "id": "anything"}]}
