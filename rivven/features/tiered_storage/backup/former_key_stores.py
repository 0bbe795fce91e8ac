"""Finds the key stores of former nodes in the bucket, and decides which of them must stay.

A restore, and the replacement or removal of a node, leave such a store behind. It opens with the former
node's KEKs, which no running node need have, so nobody can rewrap it. It can only be deleted, and it stays
while it may have the only key of some data:

- a remote key in use, which no current key store has;
- the keys of a folder that belongs to no topic, such as one that the restore has left out.

Until it is gone, the former KEKs open the secret of the metadata's backup, and the remote keys of its time.
So a rewrap and a shredding ask for these stores, and do not finish before then.
"""

from __future__ import annotations

from collections.abc import Collection

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.image import MetadataImage
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.object_format import Contents
from rivven.keys.key_store_backup import FormerKeyStore
from rivven.remote.manifest import topic_folder
from rivven.remote.store import RemoteStore


def members_of(image: MetadataImage) -> set[int]:
    return {node.member for node in image.nodes.by_id.values()} or {0}


def current_store_keys(image: MetadataImage, generation: int) -> set[str]:
    return {object_format.store_key(generation, member) for member in members_of(image)}


async def find_former_stores(
    store: RemoteStore, contents: Contents, image: MetadataImage, current: Collection[str]
) -> list[FormerKeyStore]:
    """Returns the key stores other than `current`, each with what needs it. Raises BucketError.

    `image` must be no older than `contents`, or a new topic's folder would belong to no topic.
    """
    former = {key: label for key, label in sorted(contents.stores.items()) if key not in current}
    if not former:
        return []
    backed_up = {
        key_id for key in current if key in contents.stores for key_id in contents.stores[key].remote_keys
    }
    topic_of_key = {
        key_id: str(state.topic_id)
        for state in image.remote_keys.values()
        for key_id in state.holders
        if key_id not in backed_up
    }
    topics = set(map(str, image.topics_by_id))
    named = {folder for label in former.values() for folder in label.uploaded}
    unknown = {folder for folder in named if folder.rstrip("/").partition(".")[0] not in topics}
    # Nobody needs the keys of a deleted topic, whose folder only waits for the sweeper.
    unknown.difference_update(topic_folder(*key) for key in image.of(RemoteFolders).released)
    with store.reporting_faults("reading the backup"):
        unknown = {folder for folder in sorted(unknown) if await store.bucket.holds(folder)}
    return [
        FormerKeyStore(
            key,
            keks=frozenset((*label.keks, *label.saved_keks)),
            remote_keys=frozenset(label.remote_keys),
            folders=tuple(sorted(unknown.intersection(label.uploaded))),
            topic_ids=tuple(
                sorted({topic_of_key[each] for each in label.remote_keys if each in topic_of_key})
            ),
        )
        for key, label in former.items()
    ]
