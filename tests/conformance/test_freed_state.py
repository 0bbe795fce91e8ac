"""What is deleted is freed without the garbage collector, which never sees the objects that are frozen."""

from contextlib import closing

import pytest

from rivven_client.admin import rest
from tests.features.bridges.sites import Site
from tests.features.tiered_storage.backups import backed_up
from tests.shipped import churn
from tests.shipped.broker import ShippedBroker
from tests.shipped.census import without_collector
from tests.shipped.churn import GROUPS, MEMBERS, PARTITIONS, alive, wait_until_freed
from tests.shipped.kms import ACCESS_KEY, REGION, MotoServer
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

TOPICS = PARTITIONS | {"Partition"}
ENCRYPTED = {"storage": {"encryption": {"enabled": True}}}


def serve(directory, settings=None, extra=None, patch=""):
    extra = {"auth": {"scram": {"iterations": 4096}}} | (extra or {})
    broker = ShippedBroker(directory, settings=churn.SETTINGS | (settings or {}), extra=extra)
    with without_collector(broker, "uvloop", patch).unharmed():
        site = Site(broker)
        churn.begin_counting(site)
        yield site


@pytest.fixture
def site(tmp_path):
    yield from serve(tmp_path, extra=ENCRYPTED)


@pytest.fixture
def site_with_short_retention(tmp_path):
    """The offsets of a group without members last a second."""
    patch = "import rivven.groups.settings as settings\nsettings.MS_PER_MINUTE = 1000"
    yield from serve(tmp_path, {"offsets.retention.minutes": 1}, patch=patch)


@pytest.fixture
def site_with_long_audit_periods(tmp_path):
    """The end of a period would free every subject."""
    patch = "import rivven.audit.trail as trail\ntrail.seconds_to_next_period = lambda _now_ms: 3600"
    yield from serve(tmp_path, patch=patch)


@pytest.fixture
def site_with_bucket(tmp_path):
    """Its deleted topics have a grace period."""
    remote = {"bucket": "logs", "prefix": "freed/", "region": REGION}
    for name, text in zip(("access_key_id", "secret_access_key"), ACCESS_KEY, strict=True):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_text(text)
        remote[name] = f"file:{tmp_path / name}"
    with MotoServer(tmp_path) as moto, closing(moto.client("s3")) as s3:
        s3.create_bucket(Bucket="logs", CreateBucketConfiguration={"LocationConstraint": REGION})
        extra = backed_up(remote | {"endpoint_url": moto.url})
        yield from serve(tmp_path / "broker", {"delete.topic.grace.ms": 500}, extra)


def test_deleted_topics_are_freed_with_their_logs_and_plans_of_data_rules(site):
    kinds = TOPICS | {"TopicPlan"}
    with churn.topics(site, "orders"):
        assert alive(site, kinds).keys() == kinds
    wait_until_freed(site, kinds)


def test_tiered_topic_is_freed_after_its_grace_period(site_with_bucket):
    kinds = TOPICS | {"RemotePart", "RemoteLog", "RemoteReader", "Extents", "Extent", "Room"}
    with churn.tiered_topic(site_with_bucket, "readings"):
        assert alive(site_with_bucket, kinds).keys() == kinds
    wait_until_freed(site_with_bucket, kinds)


def test_members_that_leave_and_deleted_groups_of_every_kind_are_freed(site):
    with churn.groups(site, "billing"):
        wait_until_freed(site, MEMBERS)
        assert alive(site, GROUPS).keys() == GROUPS
    wait_until_freed(site, GROUPS | TOPICS)


def test_groups_that_expire_are_freed(site_with_short_retention):
    site = site_with_short_retention
    churn.use_groups(site, "billing")
    wait_until_freed(site, MEMBERS | {"ConsumerGroup", "StreamsGroup"})


def test_tenants_audit_counts_keep_no_subject_for_each_closed_connection(site_with_long_audit_periods):
    site = site_with_long_audit_periods
    in_namespace = Site(site.served, make_tenant(site.node, "acme").account())
    in_namespace.create("orders", 1)
    connections = 20
    for _ in range(connections):
        with churn.connect(in_namespace) as client:
            assert not client.list_offset("orders", -1).error_code
    wait_until_freed(site, ["ClientConnection"])
    assert alive(site, ["Subject"])["Subject"] < connections


def test_deleted_namespace_and_tenant_are_freed_with_all_that_they_hold(site):
    of_realms = {"Realm", "RealmMetadata", "RoleDirectory", "TenantIsolation", "RbacAuthorizer"}
    of_tenants = {"ApiTokens", "TokenOwners", "TenantIssuers"}
    with churn.namespace(site, "acme"):
        before = alive(site, of_realms | of_tenants)
        assert before.keys() == of_realms | of_tenants
    wait_until_freed(site, GROUPS | {"NamespaceAcls", "TopicPlan"})
    site.until(lambda: alive(site, ["Realm"]) == {"Realm": before["Realm"] - 1})
    rest.delete_tenant(api_of(site.node), "acme")
    wait_until_freed(site, TOPICS | {"Realm", "RealmMetadata", "RealmImage", "RoleDirectory"} | of_tenants)
