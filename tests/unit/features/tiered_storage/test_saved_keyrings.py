"""Which keyrings open a key store that a node uploads after a restore."""

import json
import os
from types import SimpleNamespace
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from rivven.cluster.metadata.bucket_key_holders import FormerKeks, RemoteKeys, RetireSavedKeks, SavedKek
from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import GiveOrder, KeyOrder, TenantOrder
from rivven.features.tiered_storage.backup import envelopes
from rivven.features.tiered_storage.backup.saved_keyrings import choose_saved_keks, name_successors
from rivven.keys.former_keks import FORMER_KEKS_NAME
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.key_store import StoredTopic, open_key_store
from rivven.keys.key_store_backup import export_store, restore_remote_keys, topics_in
from rivven.keys.topic_keyring import new_remote_key
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import KeyContext, KeyGone, KeyMismatch, KeyProviderError
from tests.unit.cluster.metadata.key_world import World

CLUSTER, METADATA_KEY, TENANT = "cluster", bytes(range(32)), "tenant-acme"


class Node:
    """A keyring and a key store, with one topic for each key name."""

    def __init__(self, folder, node_id, names=("",)):
        self.id, self.path = node_id, str(folder)
        self.keyring = keyring_at(folder / "keyring")
        self.keyring.create()
        for name in filter(None, names):
            self.keyring.rotate(name)
        self.topics = {name: (uuid4(), new_remote_key(0, os.urandom)) for name in names}
        self.rewrap()

    def rewrap(self):
        self.metadata_key = self.keyring.wrap("", METADATA_KEY, KeyContext(CLUSTER).metadata())
        store = open_key_store(PrivateOsFiles(), self.path, CLUSTER, may_create=True)
        for name, (topic_id, key) in self.topics.items():
            old = StoredTopic(topic_id, name, (), (), self.metadata_key)
            restore_remote_keys(store, self.keyring, CLUSTER, old, [key.copy()], os.urandom, 0)
        store.close()
        self.files = export_store(PrivateOsFiles(), self.path)

    def seal(self, saved):
        return envelopes.seal_envelopes(saved, self.files, self.metadata_key, self.keyring, CLUSTER)

    def saved_keks(self, node_id):
        keks = {name: self.keyring.current_id(name) for name in self.topics}
        return [envelopes.make_saved_kek(self.keyring, keks[name], node_id, name, CLUSTER) for name in keks]

    def opened(self, saved_keks=()):
        bootstrap = json.dumps({"kek": self.metadata_key.key_id})
        label = SimpleNamespace(node=self.id, generation=0, bootstrap=bootstrap, saved_keks=saved_keks)
        return SimpleNamespace(label=label, files=self.files, topics=topics_in(self.files), envelopes={})


@pytest.fixture
def old(tmp_path):
    return Node(tmp_path / "old", 1, ("", TENANT))


@pytest.fixture
def new(tmp_path):
    return Node(tmp_path / "new", 1, ("", TENANT))


def test_each_saved_kek_opens_only_the_keys_of_its_name(old, new):
    sealed = new.seal(old.saved_keks(1))
    [envelope] = sealed.of_metadata_key
    assert envelopes.open_envelope(envelope, old.keyring, CLUSTER) == METADATA_KEY
    for name, [each] in envelopes.envelopes_in(sealed.files).items():
        topic_id, key = new.topics[name]
        found = envelopes.decode_remote_keys(envelopes.open_envelope(each, old.keyring, CLUSTER))
        assert each.kek == old.keyring.current_id(name)
        assert {topic: [each.encoded() for each in keys] for topic, keys in found.items()} == {
            topic_id: [key.encoded()]
        }
    assert envelopes.envelopes_in(sealed.files).keys() == {"", TENANT}
    with pytest.raises(KeyGone):
        envelopes.open_envelope(envelope, new.keyring, CLUSTER)
    with pytest.raises(KeyMismatch):
        envelopes.open_envelope(replace(envelope, sealed=envelope.sealed[::-1]), old.keyring, CLUSTER)


def test_envelope_opens_with_plain_hpke_as_its_format_says(new):
    private = X25519PrivateKey.generate()
    saved = SavedKek(1, "", "k1-old", private.public_key().public_bytes_raw(), b"wrapped")
    [envelope] = new.seal([saved]).of_metadata_key
    suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
    assert suite.decrypt(envelope.sealed, private, info=b"rivven envelope 1 cluster") == METADATA_KEY


@pytest.mark.parametrize("founder", [1, 2])
def test_keys_under_a_rotated_kek_get_no_envelope(old, new, founder):
    saved = name_successors(old.saved_keks(1), founder, new.keyring)
    new.keyring.rotate(TENANT)
    new.rewrap()
    sealed = new.seal(saved)
    assert sealed.saved_keks == (old.keyring.current_id(""),)
    assert sealed.retired == (old.keyring.current_id(TENANT),)
    assert envelopes.envelopes_in(sealed.files).keys() == {""}
    new.keyring.rotate("")
    new.rewrap()
    assert new.seal(saved) == envelopes.Envelopes(retired=tuple(sorted(each.kek for each in saved)))


@pytest.mark.parametrize("founder", [1, 2])
def test_saved_kek_of_a_name_without_topics_is_retired_by_a_new_kek(old, tmp_path, founder):
    new = Node(tmp_path / "new", 1)
    saved = name_successors(old.saved_keks(1), founder, new.keyring)
    assert len(new.seal(saved).saved_keks) == 2
    new.keyring.rotate(TENANT)
    new.keyring.rotate(TENANT)
    assert new.seal(saved).retired == (old.keyring.current_id(TENANT),)


def test_move_to_another_keyring_retires_every_saved_kek(old, tmp_path):
    moved = Node(tmp_path / "moved", 1)
    moved.files[FORMER_KEKS_NAME] = b""
    saved = old.saved_keks(1)
    assert moved.seal(saved) == envelopes.Envelopes(retired=tuple(sorted(each.kek for each in saved)))


def test_replacing_the_founder_retires_nothing(old, new, tmp_path):
    saved = name_successors(old.saved_keks(1), 1, new.keyring)
    assert Node(tmp_path / "replacement", 1).seal(saved) == envelopes.Envelopes()


def test_node_that_has_its_saved_keyring_back_makes_no_envelope(old):
    assert name_successors(old.saved_keks(1), 1, old.keyring) == []
    assert old.seal(old.saved_keks(1)) == envelopes.Envelopes()
    old.keyring.rotate("")
    old.rewrap()
    assert old.seal(old.saved_keks(1)) == envelopes.Envelopes(), "and retires none"


def test_node_without_its_keyring_uploads_nothing_that_the_saved_one_cannot_open(old, new):
    os.remove(new.keyring.path)
    with pytest.raises(KeyProviderError, match="there is no keyring"):
        new.seal(old.saved_keks(1))


def chosen(stores, given, *, earlier=(), clustered=True):
    """The (node, key name, KEK) for a restore on node 1 with the keyrings of the nodes `given`."""
    image = MetadataImage()
    image.apply(FormerKeks({}, saved=tuple(earlier)))
    backup = SimpleNamespace(
        image=image,
        stores=stores,
        providers=[node.keyring for node in given],
        contents=SimpleNamespace(stores=dict(enumerate(store.label for store in stores))),
    )
    storage = SimpleNamespace(encryption=SimpleNamespace(key_source="file"))
    config = SimpleNamespace(storage=storage, node=SimpleNamespace(id=1), cluster=clustered)
    return {(each.node, each.key_name, each.kek) for each in choose_saved_keks(config, backup)}


def test_each_node_keeps_its_own_keyring_and_the_founder_borrows_what_it_lacks(tmp_path):
    one, two = Node(tmp_path / "1", 1), Node(tmp_path / "2", 2, ("", TENANT))
    first, second, tenant = one.keyring.current_id(""), *map(two.keyring.current_id, ("", TENANT))
    stores, of_two = [one.opened(), two.opened()], {(2, "", second), (2, TENANT, tenant)}
    assert chosen(stores, [one, two]) == {(1, "", first), (1, TENANT, tenant)} | of_two
    assert chosen(stores[1:], [two]) == {(1, "", second), (1, TENANT, tenant)} | of_two
    assert chosen(stores, [one, two], clustered=False) == {(1, "", first), (1, TENANT, tenant)}


def test_later_restore_keeps_only_the_saved_keks_that_are_in_force_or_await_their_node(old, new):
    default, tenant = old.saved_keks(1)
    earlier = [default, tenant, replace(default, node=3), replace(default, node=4, successor="k1-0")]
    found = chosen([new.opened(saved_keks=(default.kek,))], [new], earlier=earlier)
    assert {each for each in found if each[2] in (default.kek, tenant.kek)} == {
        (1, "", default.kek),
        (3, "", default.kek),
    }


def test_saved_keyring_stays_if_the_restored_node_died_before_it_uploaded_the_metadata(old, new):
    saved = old.saved_keks(1)
    store = new.opened(saved_keks=new.seal(saved).saved_keks)
    store.envelopes = envelopes.envelopes_in(new.seal(saved).files)
    assert chosen([store, old.opened()], [old]) == {(1, each.key_name, each.kek) for each in saved}


def test_rotation_in_a_cluster_ends_the_saved_keks_for_nodes_that_join_later():
    world, awaited = World(), SavedKek(4, "", "k1-old", b"public", b"wrapped")
    kept = (replace(awaited, key_name=TENANT), replace(awaited, node=1, successor="k1-new"))
    world.apply(FormerKeks({"k1-old": ""}, saved=(awaited, *kept)))
    world.ask(GiveOrder(KeyOrder(uuid4().hex, "rewrap")))
    assert world.image.of(RemoteKeys).saved_keks == (awaited, *kept)
    world.ask(GiveOrder(KeyOrder(uuid4().hex, "rotate")))
    assert world.image.of(RemoteKeys).saved_keks == kept
    assert world.image.of(RemoteKeys).former_keks == {"k1-old": ""}


def restored_world():
    """Nodes 1 to 3 have joined, and node 4 has not."""
    world = World()
    saved = (SavedKek(node, name, f"{name}:{node}", b"", b"") for node in (1, 2, 4) for name in ("", TENANT))
    world.apply(FormerKeks({}, saved=tuple(saved)))
    return world


def saved_in(world):
    return {(each.node, each.key_name) for each in world.image.of(RemoteKeys).saved_keks}


def test_erasure_in_a_cluster_ends_the_saved_keks_of_its_key_names_on_every_node():
    world = restored_world()
    world.shred(world.topic(1), accept_plaintext=True)
    assert saved_in(world) == {(1, TENANT), (2, TENANT), (4, TENANT)}
    world = restored_world()
    world.ask(GiveOrder(TenantOrder(uuid4().hex, "shred", "acme", key_names=(TENANT,))))
    assert saved_in(world) == {(1, ""), (2, ""), (4, "")}


def test_node_that_replaces_a_kek_ends_its_saved_kek_and_those_of_nodes_that_have_not_joined():
    world = restored_world()
    for _ in range(2):
        world.ask(unpack(pack(RetireSavedKeks(2, (":2",)))), RemoteKeys)
        assert saved_in(world) == {(1, ""), (1, TENANT), (2, TENANT), (4, TENANT)}
