"""A backup from an order's wait brings the order back, also if it was cancelled afterwards."""

import time

import pytest

from tests.features.erasure.desk import desk_in
from tests.features.erasure.restoring import ERASABLE, copy_disk, keys_in, restore_disk
from tests.shipped.erasures import let_erase
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

WAIT_MS = 30_000


def test_cancelled_order_that_a_restore_brings_back_can_be_cancelled_again(tmp_path):
    with desk_in(tmp_path, {"erasure.wait.ms": WAIT_MS}) as desk:
        let_erase(api_of(desk.broker), desk.broker.admin.user)
        topic = desk.topic(("bob", "the wrong person"), settings=ERASABLE)
        [order] = desk.admin.erase(desk.find(topic, keys=["bob"]))
        copy_disk(desk.broker)
        with admin_of(desk.broker) as admin:
            admin.cancel_erasure(order["id"])
        until(lambda: 1000 * time.time() > order["starts_ms"], 120)

        restore_disk(desk.broker)
        until(lambda: desk.broker.logs(f"the wait of erasure {order['id']} is over, but"))
        with admin_of(desk.broker) as desk.admin:
            restored = desk.admin.erasure(order["id"])
            assert restored["state"] == "waiting"
            assert restored["starts_ms"] > order["starts_ms"] + WAIT_MS / 2
            desk.admin.cancel_erasure(order["id"])
            assert keys_in(desk, topic) == ["bob"]
