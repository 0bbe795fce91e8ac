"""Which schema ids a restore reserves."""

import pytest

from rivven.cluster.metadata.identifiers import ClusterInitialised
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.regions import Location
from rivven.cluster.metadata.registry.records import ContextCounted
from rivven.cluster.metadata.registry.subjects import NUMBER_MAX, Subjects
from rivven.cluster.metadata.tenants.realms import Namespace, RealmEvent, Tenant
from rivven.features.tiered_storage.backup.restored_metadata import restored_events


def image_of(events):
    image = MetadataImage()
    for event in events:
        image.apply(event)
    return image


@pytest.mark.parametrize(("generation", "leap"), [(4, 1_000_000), (5, 2_000_000)])
def test_each_restore_since_the_snapshot_skips_ids_in_every_context_and_namespace(generation, leap):
    backup = image_of(
        [
            ClusterInitialised("cluster", 3),
            ContextCounted("", 7),
            ContextCounted(".full", NUMBER_MAX - 1),
            Tenant("acme", 1),
            Namespace("acme/default", 2),
            Namespace("acme/prod", 3),
            RealmEvent("acme/prod", ContextCounted(".eu", 5)),
        ]
    )
    image = image_of(restored_events(backup, generation, None, Location(""), (), lambda *_: 0, 0))
    assert image.of(Subjects).last_ids == {"": 7 + leap, ".full": NUMBER_MAX}
    assert image.realms.images["acme/default"].of(Subjects).last_ids == {"": leap}
    assert image.realms.images["acme/prod"].of(Subjects).last_ids == {"": leap, ".eu": 5 + leap}
