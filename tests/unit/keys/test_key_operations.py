"""Operations on keys: one at a time, refused before anything happens, finished once they were begun."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from rivven.errors import StorageFailed
from rivven.keys.operations import (
    KeyOperationRefused,
    NotFound,
    PublicKey,
)
from rivven_keys.provider import KeyProviderError
from tests.unit.keys.key_site import LOGS, ORDERS, Site


class TestTheRest:
    """Counting, re-encryption, signing keys."""

    async def test_key_counts_appear_in_the_metrics_after_rotation_and_rewrap(self, site: Site) -> None:
        async with site.process() as operations:
            made = await operations.rotate("")
            assert site.metric("rivven_keks")["enabled",] == 2
            assert site.metric("rivven_topic_keys") == site.metric("rivven_topic_keys_older") == {(): 2}
            assert site.metric("rivven_keys_newest_percent") == {(): 0}
            site.world.provider.failure = lambda call, use: (
                KeyProviderError("denied") if call == "wrap" and use.get("topic") == str(LOGS) else None
            )
            with pytest.raises(StorageFailed):
                await operations.rewrap()
            site.fails()
            assert (await operations.rewrap()).retirable == (made.previous_id,)
            assert site.metric("rivven_keys_newest_percent") == {(): 100}
            found = await operations.inventory()
            assert (found.older_keys, found.plain.stored_bytes) == (0, 270)

    async def test_kek_rewrap_failure_reports_how_many_keys_were_not_rewrapped(self, site: Site) -> None:
        async with site.process() as operations:
            await operations.rotate("")
            site.fails("wrap", error=KeyProviderError("denied"))
            with pytest.raises(KeyProviderError, match="denied"):
                await operations.rewrap()
            site.world.provider.failure = lambda call, use: (
                KeyProviderError("denied") if call == "wrap" and "topic" in use else None
            )
            with pytest.raises(StorageFailed, match="1 keys were rewrapped, 2 were not"):
                await operations.rewrap()

    async def test_replacing_topic_keys_is_allowed_only_if_the_old_keys_are_lost(self, site: Site) -> None:
        async with site.process() as operations:
            first = site.keys.newest(ORDERS)
            with pytest.raises(KeyOperationRefused, match="nothing to give up"):
                await operations.start_over("orders")
            site.topics.strange = True
            assert first is not None and await operations.start_over("orders") == first.hex()
            site.topics.strange = False
        site.world.files.remove(f"/data-keys/topics/{ORDERS}.keys")
        site.world.sealed_on_disk = {ORDERS}
        async with site.process() as operations:
            [use] = [topic for topic in (await operations.inventory()).topics if topic.topic_id == ORDERS]
            assert "rivven keys start-over" in use.problem
            with pytest.raises(KeyOperationRefused, match="are unavailable now"):
                await operations.shred("logs", "user:a", accept_plaintext=False)
            made = await operations.start_over("orders")
            assert made != first.hex() and site.keys.failure(ORDERS) == ""
            site.encrypted = False
            with pytest.raises(KeyOperationRefused, match="not encrypted"):
                await operations.start_over("logs")
            with pytest.raises(NotFound):
                await operations.start_over("nothing")

    async def test_repeated_request_for_a_running_reencryption_creates_no_second_key(
        self, site: Site
    ) -> None:
        async with site.process() as operations:
            first = site.keys.newest(ORDERS)
            shown = await operations.reencrypt("orders")
            assert (shown.topic, shown.left_bytes, shown.finished) == ("orders", 2, False)
            second = site.keys.newest(ORDERS)
            assert second != first
            await site.keys.set_rewriting(ORDERS, True)
            await operations.reencrypt("orders")
            assert site.keys.newest(ORDERS) == second
            assert [item.topic for item in operations.progress()] == ["orders"]
            site.encrypted = False
            with pytest.raises(KeyOperationRefused, match=r"encryption\.enabled"):
                await operations.reencrypt("logs")

    async def test_signing_key_rotation_lists_both_public_keys_and_refuses_unknown_names(
        self, site: Site
    ) -> None:
        async with site.process() as operations:
            [first] = await operations.public_keys("erasure")
            second = await operations.rotate_signing("erasure")
            shown: Sequence[PublicKey] = await operations.public_keys("erasure")
            assert [item.key_id for item in shown] == [second.key_id, first.key_id]
            for name in ("audit", "token-hash"):  # there is no audit trail in this test
                with pytest.raises(NotFound):
                    await operations.public_keys(name)
                with pytest.raises(NotFound):
                    await operations.rotate_signing(name)
