"""Sums over keys: what rests on which KEK, and how much of it is on the newest."""

from __future__ import annotations

from uuid import UUID

import pytest

from rivven.keys.inventory import KeyInventory, KnownKek, Stored, TopicKeyUse, percent, take_inventory


def a_topic(name: str, keks: dict[str, str], sealed: dict[str | None, Stored], **more: bool) -> TopicKeyUse:
    newest = list(keks)[-1] if keks else None
    return TopicKeyUse(name, UUID(int=1), "", True, newest, keks, sealed, more.get("plain", False))


ORDERS = a_topic("orders", {"t1": "k1", "t2": "k2"}, {"t1": Stored(3, 300), "t2": Stored(1, 100)})
LOGS = a_topic("logs", {"t3": "k2"}, {"t3": Stored(1, 400), None: Stored(2, 700)}, plain=True)
KEKS = [
    KnownKek("", "k1", "enabled", False, 5),
    KnownKek("", "k2", "enabled", True, 9),
    KnownKek("other", "o1", "enabled", False, 1),
    KnownKek("other", "o2", "enabled", True, 2),
]


def inventory(*topics: TopicKeyUse, metadata_kek: str = "k2", needed=()) -> KeyInventory:
    return take_inventory("file", KEKS, topics, metadata_kek, needed)


def test_key_inventory_sums_topics_keys_and_bytes_per_kek() -> None:
    by_id = {kek.key_id: kek for kek in inventory(ORDERS, LOGS).keks}
    old, new = by_id["k1"], by_id["k2"]
    assert (old.topics, old.topic_keys, old.stored, old.wraps_metadata_key) == (1, 1, Stored(3, 300), False)
    assert (new.topics, new.topic_keys, new.stored, new.wraps_metadata_key) == (2, 2, Stored(2, 500), True)
    assert [item.key_id for item in by_id.values() if item.retirable] == ["o1"]


def test_key_inventory_gives_the_percentage_of_bytes_under_the_newest_key() -> None:
    found = inventory(ORDERS, LOGS)
    assert found.newest_percent == 62.5
    assert found.older_keys == 1
    assert (ORDERS.newest_percent, LOGS.newest_percent) == (25.0, 36.4)
    assert found.plain == Stored(2, 700)
    assert inventory().newest_percent == 100.0


def test_key_inventory_percentage_counts_keys_when_no_bytes_are_stored() -> None:
    assert inventory(a_topic("new", {"t1": "k1", "t2": "k2"}, {})).newest_percent == 50.0


def test_kek_that_wraps_the_metadata_key_is_not_retirable() -> None:
    by_id = {kek.key_id: kek for kek in inventory(LOGS, metadata_kek="k1").keks}
    assert not by_id["k1"].retirable


@pytest.mark.parametrize("needed", [{"o1"}, None])
def test_kek_is_not_retirable_if_a_key_file_names_it_or_cannot_be_read(needed) -> None:
    assert not [kek for kek in inventory(ORDERS, needed=needed).keks if kek.retirable]


@pytest.mark.parametrize("state", ["missing", "previous"])
def test_keys_that_the_current_kek_does_not_open_need_a_rewrap(state) -> None:
    found = take_inventory("vault", [KnownKek("", "k2", state, True)], [LOGS], "k2", ())
    assert (found.older_keys, found.newest_percent) == (1, 0)


@pytest.mark.parametrize(
    ("part", "whole", "shown"),
    [(0, 0, 100.0), (0, 1, 0.0), (999_999, 1_000_000, 99.9), (1, 3, 33.3), (5, 5, 100.0)],
)
def test_key_inventory_never_rounds_an_incomplete_share_up_to_100_percent(
    part: int, whole: int, shown: float
) -> None:
    assert percent(part, whole) == shown
