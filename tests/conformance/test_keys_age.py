"""`key_rotation_days` through the shipped broker: an old KEK is replaced, and nothing stays under it."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.keyring_file import KEYRING_NAME, KeyringFile
from tests.conformance.client import Client
from tests.conformance.keys_commands import MARKER, KeysCommand, encrypted
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

DAYS = 90
DAY_MS = 86_400_000
WAIT_SECONDS_MAX = 20.0
PLAIN = "sasl_plaintext"


def everything_is_under(keys: KeysCommand, kek: str) -> bool:
    rested_on = [kek["key_id"] for kek in keys.keks() if kek["topic_keys"] or kek["wraps_metadata_key"]]
    return rested_on == [kek]


def test_ninety_day_old_kek_is_rotated_and_remaining_keys_are_rewrapped(tmp_path: Path) -> None:
    extra = encrypted(tmp_path, key_rotation_days=DAYS)
    broker = ShippedBroker(tmp_path / "broker", protocols=("sasl_ssl", PLAIN), extra=extra)
    keys = KeysCommand(broker)
    with broker, Client(broker.connection(PLAIN)) as client:
        client.create_topic("orders")
        client.produced("orders", MARKER)
        young = keys.current_kek()
        assert broker.stop() == 0
    then_ms = int(time.time() * 1000) - DAYS * DAY_MS
    keyring = KeyringFile(
        PrivateOsFiles(), str(tmp_path / "key-store" / KEYRING_NAME), now_ms=lambda: then_ms
    )
    old = keyring.rotate("")
    with broker:
        until(lambda: keys.current_kek() not in (young, old), WAIT_SECONDS_MAX)
        made = keys.current_kek()
        until(lambda: everything_is_under(keys, made), WAIT_SECONDS_MAX)
        events = keys.web.get("/v1/audit/events?type=key_change&limit=10").json["items"]
        assert [event["result"] for event in events if event["resource"] == "kek:"] == ["intent", "success"]
        assert events[-1]["details"]["key_rotation_days"] == DAYS
        by_hand = keys.json("rotate")["key_id"]
        assert not everything_is_under(keys, by_hand)
        broker.kill()
    with broker, Client(broker.connection(PLAIN)) as client:
        until(lambda: everything_is_under(keys, by_hand), WAIT_SECONDS_MAX)
        assert keys.current_kek() == by_hand, "a key of today is not replaced"
        assert client.values("orders") == [MARKER]
