"""Remote keys in a key store, signed heads, and what an erasure does about a backup in the bucket."""

import json
import os
import zlib
from dataclasses import replace
from uuid import uuid4

import pytest

from rivven.cluster.metadata.bucket_key_holders import RemoteKeys, RemoteKeyState
from rivven.cluster.metadata.key_operations import KeyOrder
from rivven.config.storage import RemoteConfig
from rivven.errors import StorageFailed
from rivven.keys.cluster.erasure_certificate import ClusterErasure
from rivven.keys.cluster.inventory_totals import total_rewrap
from rivven.keys.key_store_backup import (
    FormerKeyStore,
    StoreCopies,
    export_store,
    keks_in,
    remote_keys_in,
    topics_in,
)
from rivven.keys.keyring_file import KeyringFile
from rivven.keys.operations import PlaintextHistory, Rewrapped
from rivven.keys.shredding import steps as shredding
from rivven.keys.shredding.certificate import certificate_of
from rivven.keys.shredding.record import Erasure, OldKek
from rivven.keys.topic_keyring import new_remote_key
from rivven.log.encryption.sealing import KeyUnavailable
from rivven.remote.bucket import Altered
from rivven.remote.sealing import sign_head, verify_head
from rivven_keys.provider import KeyGone
from tests.unit.keys.key_site import LOGS, ORDERS, states
from tests.unit.keys.key_world import PATH, TOPIC, World
from tests.unit.waiting import until


async def test_bucket_encryption_key_encrypts_no_local_segment_and_survives_retiring_old_topic_keys():
    world, key = World(), new_remote_key(0, os.urandom)
    async with world.broker() as keys:
        await keys.prepare({TOPIC: ""})
        own, before = keys.newest(TOPIC), world.files.content(PATH)
        await keys.add_remote(TOPIC, "", key)
        assert b"remote" not in before and keys.newest(TOPIC) == own
        with pytest.raises(KeyUnavailable):
            keys.remote_key(TOPIC, own)
        await keys.renew(TOPIC)
        await keys.retire(TOPIC, keys.older_key_ids(TOPIC))
    async with world.broker() as keys:
        await keys.prepare({TOPIC: ""})
        assert keys.remote_key(TOPIC, key.key_id).encoded() == key.encoded()
        await keys.retire(TOPIC, {key.key_id})
        assert b"remote" not in world.files.content(PATH)
        await keys.forget(TOPIC)
        with pytest.raises(KeyUnavailable):
            await keys.add_remote(TOPIC, "", key)
        assert not world.files.exists(PATH)


def test_signed_bucket_manifest_verifies_only_unchanged_and_for_its_own_partition():
    key, other = new_remote_key(0, os.urandom), new_remote_key(0, os.urandom)
    stored = sign_head(b"head", TOPIC, 1, key.key_id, key.tag)
    assert verify_head(stored, TOPIC, 1, key.tag) == b"head"
    wrong = [(stored, uuid4(), 1, key.tag), (stored, TOPIC, 2, key.tag), (stored, TOPIC, 1, other.tag)]
    wrong += [(stored[:size], TOPIC, 1, key.tag) for size in range(len(stored))]
    for attempt in wrong:
        with pytest.raises(Altered):
            verify_head(*attempt)


async def test_key_store_backup_never_includes_the_keyring_wherever_that_lies():
    world = World()
    async with world.broker() as keys:
        await keys.prepare({TOPIC: ""})
        for place in "keyring", "secrets/keyring", "topics/keyring", "public/keyring":
            KeyringFile(world.files, f"/data-keys/{place}").create()
        copy = export_store(world.files, "/data-keys")
    assert copy.keys() == {"state", f"topics/{TOPIC}.keys"}
    assert keks_in(copy) == {world.provider.current_id(""): ""}


class Backup:
    """Keeps every upload, like a bucket with versioning."""

    def __init__(self, site, former_keks=None):
        self.site, self.versions, self.down = site, [], False
        site.copies = StoreCopies(RemoteConfig(bucket="logs", prefix="prod/", backup=True))
        site.copies.upload = self.upload
        site.image.of(RemoteKeys).former_keks = former_keks or {}

    async def upload(self):
        if self.down:
            raise StorageFailed("the bucket is down")
        self.versions.append(topics_in(export_store(self.site.world.files, "/data-keys")))

    def opened(self, topic_id, version):
        return remote_keys_in(self.versions[version][topic_id], self.site.world.provider, "c")


async def test_shredding_destroys_no_kek_before_the_bucket_backup_stops_needing_it(site, monkeypatch):
    monkeypatch.setattr(shredding, "RETRY_SECONDS_MIN", 0.001)
    backup = Backup(site, {"lost": "", "unknown": None, "of-another-name": "acme"})
    async with site.process() as operations:
        for topic_id in ORDERS, LOGS:
            await site.keys.add_remote(topic_id, "", new_remote_key(0, os.urandom))
        await backup.upload()
        backup.down = True
        with pytest.raises(StorageFailed, match="the bucket is down"):
            await operations.shred("orders", "user:a", accept_plaintext=False)
        assert "destroyed" not in states(site) and backup.opened(LOGS, 0)
        backup.down = False
        await until(lambda: operations.running is None, 60)
        [entry] = await operations.certificates()
        certificate = json.loads(await operations.certificate(entry.id))
    assert backup.opened(LOGS, -1) and ORDERS not in backup.versions[-1]
    with pytest.raises(KeyGone):
        backup.opened(ORDERS, 0)
    assert certificate["remote"]["other_keks"] == ["lost", "unknown"]
    assert any(limit.endswith("destroyed too: lost, unknown") for limit in certificate["does_not_cover"])


async def test_kek_is_not_retirable_while_the_bucket_backup_needs_it(site):
    backup = Backup(site)
    async with site.process() as operations:
        old = (await operations.rotate("")).previous_id
        backup.down = True
        waiting = await operations.rewrap()
        assert waiting.rewrapped and not waiting.retirable and "backup" in waiting.note
        assert not waiting.finished
        backup.down = False
        assert (await operations.rewrap()).retirable == (old,)
        assert backup.versions[-1][LOGS].wrapped.key_id != old


async def test_rewrap_and_shredding_wait_until_a_starting_node_may_write_to_the_bucket(site):
    backup = Backup(site)

    async def wait_for_admission():
        backup.down = False

    site.copies.wait_for_admission = wait_for_admission
    async with site.process() as operations:
        backup.down = True
        assert (await operations.rewrap()).finished
        backup.down = True
        certificate = json.loads(await operations.shred("orders", "user:a", accept_plaintext=False))
        assert certificate["state"] == "complete"


@pytest.mark.parametrize("finished", [True, False])
def test_cluster_rewrap_is_finished_only_if_that_of_every_node_is(finished):
    parts = [Rewrapped(1, 0, ()), Rewrapped(1, 0, (), finished=finished)]
    assert total_rewrap(parts, "Done.").finished is finished


async def test_kek_of_a_kept_former_key_store_is_neither_retirable_nor_destroyed(site, monkeypatch):
    monkeypatch.setattr(shredding, "RETRY_SECONDS_MIN", 0.001)
    Backup(site)
    async with site.process() as operations:
        old = (await operations.rotate("")).previous_id
        former = [FormerKeyStore("backup/0/keys-0", frozenset([old]), folders=(f"{ORDERS}/", "left-out/"))]

        async def review():
            return former

        site.copies.review = review
        waiting = await operations.rewrap()
        assert not waiting.finished and not waiting.retirable and "left-out/" in waiting.note
        with pytest.raises(StorageFailed, match="has the only keys of left-out/,") as stalled:
            await operations.shred("orders", "user:a", accept_plaintext=False)
        assert old in waiting.note and old not in str(stalled.value), "a tenant may read why an erasure waits"
        assert "destroyed" not in states(site)
        former[0] = replace(former[0], folders=(f"{ORDERS}/",))  # The erased topic needs no keys.
        await until(lambda: operations.running is None, 120)
        assert site.world.provider.state(old) == "destroyed"


async def test_shredding_needs_the_accept_plaintext_option_if_the_bucket_once_held_unencrypted_objects(site):
    Backup(site)
    site.image.remote_keys[ORDERS] = RemoteKeyState(ORDERS, was_plain=True)
    async with site.process() as operations:
        with pytest.raises(PlaintextHistory, match="in the bucket"):
            await operations.shred("orders", "user:a", accept_plaintext=False)
        assert json.loads(await operations.shred("orders", "user:a", accept_plaintext=True))[
            "plaintext_history"
        ]


def test_cluster_shredding_certificate_lists_the_keks_that_none_of_its_nodes_has_destroyed():
    order, parts = KeyOrder(uuid4().hex, "shred", "orders", uuid4()), []
    for node, others in (1, ["k2", "old"]), (2, ["k1", "old"]):
        remote = {
            "bucket": "logs",
            "prefix": "",
            "remote_keys": [],
            "plain_objects": False,
            "other_keks": others,
        }
        facts = ("part", "c", order.topic_id, "orders", "admin", 0, "file", (), (), (OldKek("", f"k{node}"),))
        part = Erasure(*facts, False, finished_ms=1, part_of={"node": node}, remote=remote)
        parts.append(zlib.compress(certificate_of(part, "signer", lambda _content: b"")))
    whole = ClusterErasure("c", order, parts, [], [3], ("k3",)).fields()
    assert whole["remote"]["other_keks"] == ["k3", "old"]
