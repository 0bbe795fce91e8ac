"""Power cut at every change of the disk while a tenant's key is destroyed."""

import random
from uuid import UUID

import pytest

from rivven.cluster.metadata.key_operations import ListedTopic, TenantOrder
from rivven.cluster.metadata.topic_state import Topic
from rivven.keys.shredding.certificate import verify
from rivven.log.encryption.sealing import KeyUnavailable
from rivven.testing.files import PowerCut
from rivven_keys.provider import KeyContext, KeyGone
from tests.unit.keys.key_site import LOGS, ORDERS, Site
from tests.unit.keys.key_world import InlineThreads, opens, sealed
from tests.unit.keys.scripted_provider import ScriptedProvider

KEY = "tenant-acme"
EARLIER, LISTED, UNLISTED, OF_A_SUCCESSOR = (UUID(int=number) for number in range(11, 15))
ORDER = TenantOrder(
    "5a" * 16,
    "shred",
    "tenant:acme",
    key_names=(KEY,),
    topics=(ListedTopic("acme/prod", "orders", LISTED, 1),),
    topic_count=2,
)


class TenantSite(Site):
    """The metadata has deleted the tenant's topics. A tenant made again has one under the same key name."""

    def __init__(self):
        super().__init__()
        self.world.threads = InlineThreads()
        self.world.provider = ScriptedProvider(self.world.files)
        self.image.topics_by_id[OF_A_SUCCESSOR] = Topic("successor", OF_A_SUCCESSOR, 1, {}, False, 0)
        self.topics.existing_topic_ids = lambda: self.image.topics_by_id
        self.topics.remove = self.removed

    async def removed(self, topic_ids):
        assert topic_ids == (LISTED,)

    async def prepare(self):
        self.wrapped, self.segments = [], {}
        async with self.process() as _:
            for topic in EARLIER, LISTED, UNLISTED, OF_A_SUCCESSOR:
                self.world.provider.rotate(KEY)
                await self.keys.prepare({topic: KEY})
                self.wrapped.append((topic, self.keys.stored()[topic].wrapped))
            self.segments = {topic: sealed(self.keys, topic) for topic in self.keys.stored()}
            await self.keys.forget(EARLIER)
        return self

    async def erase(self):
        """One life of the broker, which asks for the erasure as long as the metadata has it."""
        async with self.process() as operations:
            await self.keys.prepare({OF_A_SUCCESSOR: KEY})
            shredding = operations.shredding
            if interrupted := shredding._files.load_erasure():
                shredding._shredder.resume(interrupted)
                await shredding._shredder.finish()
            await shredding.shred_tenant(ORDER, ORDER.id)

    async def check(self):
        async with self.process() as operations:
            await self.keys.open_all(self.segments)
            assert all(opens(self.keys, self.segments[topic]) for topic in (ORDERS, LOGS, OF_A_SUCCESSOR))
            for topic in EARLIER, LISTED, UNLISTED:
                with pytest.raises(KeyUnavailable):
                    opens(self.keys, self.segments[topic])
            public = (await operations.public_keys("erasure"))[0].pem.encode()
            fields = verify(await operations.certificate(ORDER.id), public).fields
        assert (fields["state"], fields["topics"][0]["name"]) == ("complete", "orders")
        listed = {kek["key_id"] for kek in fields["key_encryption_keys"]}
        for topic, wrapped in self.wrapped:
            assert wrapped.key_id in listed
            with pytest.raises(KeyGone):
                self.world.provider.unwrap(wrapped, KeyContext("c").topic(topic))


@pytest.mark.slow
async def test_tenant_key_destruction_survives_a_power_loss_at_every_operation():
    site = await TenantSite().prepare()
    first = site.world.files.operations
    await site.erase()
    last = site.world.files.operations
    await site.check()
    assert last - first > 40
    for place in range(first + 1, last + 1):
        site = await TenantSite().prepare()
        site.world.files.cut_power_at = place
        with pytest.raises(PowerCut):
            await site.erase()
        site.world.files.crash(random.Random(place))
        await site.erase()
        await site.check()
