"""Decides at a restore which saved KEKs go on opening the backup, and for which node. See `envelopes`.

Each node keeps the keyring that opened its own key store, so a restore does not change who can read what.
The exception is the founder, which begins with every topic: where its own keyring is not at hand, or lacks a
key name, it takes that of another node. The saved KEKs of earlier restores stay while they are in force.

No keyring is changed, apart from the founder's new one in `name_successors`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from msgspec import json
from msgspec.structs import replace

from rivven.cluster.metadata.bucket_key_holders import RemoteKeys, SavedKek
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.image import MetadataImage
from rivven.config.models import Config
from rivven.features.tiered_storage.backup.envelopes import make_saved_kek
from rivven.features.tiered_storage.backup.reader import KeksMissing, OpenedBackup, OpenedStore
from rivven.keys.key_store_backup import keks_in, newest_keks_in
from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.keyring import key_name_in
from rivven_keys.keyring_file import KeyringFile
from rivven_keys.provider import BuiltInProvider, KeyGone, KeyProviderError, KeyRefused
from rivven_shared.listing import first_few


def choose_saved_keks(config: Config, backup: OpenedBackup) -> list[SavedKek]:
    """Returns the saved KEKs of the restored cluster. Blocks. Raises KeyProviderError."""
    if config.storage.encryption.key_source != "file":
        return []
    keyrings = list(_readable_keyrings(backup))
    newest = {store.label.node: store for store in reversed(backup.stores)}
    found = list(_of_earlier_restores(backup, newest))
    for store in newest.values():
        found += _of_store(store, keyrings, backup.image)

    founder = config.node.id
    at_hand = [saved for saved in found if any(_has_kek(keyring, saved.kek) for keyring in keyrings)]
    covered = {saved.key_name for saved in at_hand if saved.node == founder}
    for saved in sorted(at_hand, key=lambda each: each.node):
        if saved.key_name not in covered:
            covered.add(saved.key_name)
            found.append(replace(saved, node=founder))

    distinct = {(saved.node, saved.key_name, saved.kek): saved for saved in found}
    return [saved for _, saved in sorted(distinct.items()) if _may_return(saved.node, config, backup)]


def keyrings_with(backup: OpenedBackup, keks: Collection[str]) -> list[str]:
    """Returns the paths of the keyrings at hand that have one of these KEKs. Blocks."""
    return [each.path for each in _readable_keyrings(backup) if any(_has_kek(each, kek) for kek in keks)]


def require_newest_keks(backup: OpenedBackup, generation: int) -> None:
    """Raises KeksMissing unless the keyrings at hand would open each node's next topic too. Blocks.

    A keyring from before a rotation opens the whole backup, until a topic is created or rewrapped.
    """
    keyrings = list(_readable_keyrings(backup))
    stores = {
        each.label.node: each for each in reversed(backup.stores) if each.label.generation == generation
    }
    lacking = {}
    for node in sorted(stores.keys() & (backup.image.nodes.by_id or stores).keys()):
        for name, kek in newest_keks_in(stores[node].files).items():
            saved = [each for each in stores[node].label.saved_keks if key_name_in(each) == name]
            if not any(_has_kek(keyring, each) for keyring in keyrings for each in (kek, *saved)):
                lacking[kek] = node
    if lacking:
        backup.lacking = lacking
        named = first_few([f"{kek} of node {node}" for kek, node in lacking.items()], 5)
        raise KeksMissing(f"new topics will need {named}")


def _readable_keyrings(backup: OpenedBackup) -> Iterator[KeyringFile]:
    for provider in backup.providers:
        keyring = provider.keyring if isinstance(provider, MeteredProvider) else provider
        if isinstance(keyring, KeyringFile):
            try:
                keyring.is_sealed()
            except KeyProviderError:
                continue  # It is missing, or has another passphrase, so it has opened nothing.
            yield keyring


def _has_kek(keyring: KeyringFile, kek: str) -> bool:
    try:
        return keyring.state(kek) == "enabled"
    except KeyGone:
        return False


def _of_store(
    store: OpenedStore, keyrings: Sequence[KeyringFile], image: MetadataImage
) -> Iterator[SavedKek]:
    """Yields a saved KEK for each key name of an old node, and each keyring that opens its keys."""
    of_tenants = {tenant.key for tenant in image.realms.tenants.values() if tenant.key}
    keks = _opening_keks(store, of_tenants)
    for keyring in keyrings:
        found = {kek: name for kek, name in keks.items() if _has_kek(keyring, kek)}
        if "" in found.values():
            # The node's keyring may have the KEK of a tenant that has never had a topic there.
            for name in of_tenants.difference(keks.values()):
                with suppress(KeyGone):
                    found[keyring.current_id(name)] = name
        for kek, name in found.items():
            yield make_saved_kek(keyring, kek, store.label.node, name, image.cluster_id)


def _opening_keks(store: OpenedStore, of_tenants: set[str]) -> dict[str, str]:
    """Returns the KEKs that open a key store now, or would open its next topic, with their key names."""
    keks = {stored.wrapped.key_id: stored.key_name for stored in store.topics.values()}
    keks[json.decode(store.label.bootstrap)["kek"]] = ""
    # Of a name that wraps nothing only the newest KEK counts, so no keyring from before a rotation does.
    newest = {name: kek for kek, name in keks_in(store.files).items()}
    keks |= {newest[name]: name for name in newest.keys() - set(keks.values())}
    # A restored node may have died before it uploaded the metadata, which then lacks its saved KEKs.
    names = {"", *of_tenants}
    keks |= {kek: key_name_in(kek) for kek in store.label.saved_keks if key_name_in(kek) in names}
    return keks | {each.kek: name for name, enclosed in store.envelopes.items() for each in enclosed}


def _of_earlier_restores(backup: OpenedBackup, newest: dict[int, OpenedStore]) -> Iterator[SavedKek]:
    """Yields the saved KEKs that still open their node's key store, or whose node has yet to join."""
    generation = backup.image.of(Identifiers).generation
    joined = {label.node for label in backup.contents.stores.values() if label.generation == generation}
    for saved in backup.image.of(RemoteKeys).saved_keks:
        in_force = saved.node in newest and saved.kek in newest[saved.node].label.saved_keks
        awaited = saved.node not in joined and not saved.successor
        if in_force or awaited:
            yield replace(saved, successor="")


def _may_return(node_id: int, config: Config, backup: OpenedBackup) -> bool:
    """Whether the restored cluster expects this node. A single node expects only its own processes."""
    if config.cluster or node_id == config.node.id:
        return True
    node = backup.image.nodes.by_id.get(node_id)
    return node is not None and node.beside == config.node.id


def name_successors(
    saved_keks: Sequence[SavedKek], founder: int, provider: BuiltInProvider
) -> list[SavedKek]:
    """Binds the founder's saved KEKs to its own current ones, which it creates where they are missing.

    A KEK that the founder has itself needs no envelopes, and is left out. Blocks. Raises KeyProviderError.
    """
    bound = []
    for saved in saved_keks:
        if saved.node != founder:
            bound.append(saved)
            continue
        with suppress(KeyRefused):  # No topic has this key name, and the configuration no longer maps it.
            if (successor := _current_or_first_kek(provider, saved.key_name)) != saved.kek:
                bound.append(replace(saved, successor=successor))
    return bound


def _current_or_first_kek(provider: BuiltInProvider, name: str) -> str:
    try:
        return provider.current_id(name)
    except KeyGone:
        return provider.rotate(name)
