"""What the log says of a listener's advertised address, and which addresses count as shared."""

from __future__ import annotations

import pytest

from rivven.app.advertised_addresses import explain_addresses
from rivven.config.value_types import parse_address
from rivven_shared.shared_addresses import SharedAddress, shared_addresses

CONDITIONS = ("connect to themselves", "loopback only", "port 19092 must be forwarded to port 9092")


@pytest.mark.parametrize(
    ("bound", "advertised", "condition"),
    [
        ("0.0.0.0:9092", "broker:9092", None),
        ("0.0.0.0:9092", "localhost:9092", CONDITIONS[0]),
        ("127.0.0.1:9092", "broker:9092", CONDITIONS[1]),
        ("[::]:9092", "broker:19092", CONDITIONS[2]),
    ],
)
def test_advertised_address_that_differs_is_explained_with_its_setting(
    bound: str, advertised: str, condition: str | None
) -> None:
    said = explain_addresses(parse_address(bound), parse_address(advertised))
    assert f"listens on {bound}, and advertises {advertised}" in said
    assert "listeners[].advertised" in said
    assert [each for each in CONDITIONS if each in said] == ([condition] if condition else [])


def test_advertised_address_that_is_the_bound_one_needs_no_explanation() -> None:
    said = explain_addresses(parse_address("127.0.0.1:9092"), parse_address("localhost:9092"))
    assert said == "listens on 127.0.0.1:9092, and advertises localhost:9092"


def test_address_is_shared_only_between_different_nodes_and_in_any_case() -> None:
    found = shared_addresses({3: ["LB:1", "c:1"], 1: ["lb:1", "a:1", "a:1"], 2: ["a:2", "lb:1"]})
    assert found == [SharedAddress("lb:1", (1, 2, 3))]
    assert found[0].problem.startswith("nodes 1, 2 and 3 advertise the same address, lb:1,")
