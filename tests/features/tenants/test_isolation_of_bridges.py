"""A bridge that moves one tenant's queues learns nothing of another's, and does once a guard is missing."""

from __future__ import annotations

import pytest

from rivven.features.bridges.serving.share_groups import SHARE_GROUPS_KEY
from rivven_client.jobs.queues import create_queue
from tests.features.bridges.sites import Site, told_to_bridge
from tests.features.tenants.isolation.guards import BRIDGE_GUARDS
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.nightly


def share_a_topic(broker):
    """The tenant `importer` has a share group that has begun to read the topic `secret` of `owner`."""
    owner, importer = (make_tenant(broker, name) for name in ("owner", "importer"))
    with owner.admin() as own, importer.admin() as other:
        own.create_topic("secret", partitions=1)
        own.export_topic("secret", to="importer/prod")
        other.import_topic("owner/prod/secret", alias="theirs")
    reader = Site(broker, importer.account())
    reader.begin_share_group("readers", "theirs")
    return Site(broker, owner.account()), reader


def told_to_the_exporters_bridge(broker, _directory):
    """Only the importer has a share group, so the owner's bridge must not hear of any reader."""
    owner, _ = share_a_topic(broker)
    return told_to_bridge(owner.allow("move", ["*"]), SHARE_GROUPS_KEY)


def told_to_the_importers_bridge(broker, _directory):
    """The owner has not consented, so this bridge gets neither the topic's name nor its offsets."""
    _, importer = share_a_topic(broker)
    login = importer.allow("move", ["*"])
    listing = told_to_bridge(login, SHARE_GROUPS_KEY)
    assert "readers" in listing
    return listing + told_to_bridge(login, f"{SHARE_GROUPS_KEY}=readers")


def told_by_a_bridge_with_a_reused_name(broker, directory):
    """A deleted bridge has left a queue in one tenant. The next of that name copies into another tenant."""
    target = Site(broker)
    first, _ = (make_tenant(broker, name) for name in ("first", "second"))
    with ShippedBroker(directory / "source") as served:
        source = Site(served)
        with admin_of(served) as admin:
            create_queue(admin.connection, "secret", partitions=1)
            admin.create_topic("plain", partitions=1)
        target.bridge("move", source, ["secret"], into="first/prod")
        with first.admin() as admin:
            target.until(lambda: admin.group_settings("secret"))
        target.rivven("bridge", "delete", "move", "--yes")
        source.rivven("bridge", "revoke", "move", "--yes")
        target.bridge("move", source, ["plain"], ["plain"], into="second/prod")
        target.caught_up("move")
        target.rivven("bridge", "promote", "move")
    # The note goes into the audit trail of the second tenant.
    return target.status("move")["note"]


SCENARIOS = {
    "owning a listed share group": told_to_the_exporters_bridge,
    "owning a share group's topic": told_to_the_importers_bridge,
    "owning a copied share group": told_by_a_bridge_with_a_reused_name,
}


@pytest.mark.parametrize("name", BRIDGE_GUARDS)
def test_bridge_is_told_nothing_about_the_queues_of_another_tenant(tmp_path, name):
    with ShippedBroker(tmp_path / "broker") as broker:
        assert "secret" not in SCENARIOS[name](broker, tmp_path)


@pytest.mark.parametrize("name", BRIDGE_GUARDS)
def test_bridge_is_told_about_another_tenant_when_a_guard_is_switched_off(tmp_path, name):
    broker = ShippedBroker(tmp_path / "broker")
    broker.program = BRIDGE_GUARDS[name].switched_off(tmp_path)
    with broker:
        assert "secret" in SCENARIOS[name](broker, tmp_path)
