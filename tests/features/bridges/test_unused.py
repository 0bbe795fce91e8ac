"""A broker without a bucket and without bridges does not load their code."""

import sys

import pytest

from tests.architecture.source import select
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

CORE_UNUSED = ("rivven.remote", "rivven.cluster.tiering")
FEATURES_UNUSED = ("rivven.features.bridges", "rivven.features.tiered_storage")
ALWAYS_LOADED = ("/__init__.py", "/start.py", "/routes.py")
"""Every broker starts each feature and lists its routes."""
PROGRAM = f"""#!{sys.executable}
import sys

class Noting:
    def find_spec(name, *_, notes=open("imported", "a", buffering=1)):
        notes.write(name + "\\n")

sys.meta_path.insert(0, Noting)
from rivven_cli.entry import main
raise SystemExit(main())
"""


def noting_imports(broker):
    broker.program = broker.directory / "noting"
    broker.program.write_text(PROGRAM)
    broker.program.chmod(0o700)
    return broker


def use(broker, client, topic):
    client.produced(topic, b"one")
    client.list_offset(topic, -2)
    client.fetch(topic, 0)
    make_tenant(broker, "acme")
    with admin_of(broker) as admin:
        assert not admin.bridges() and not admin.bridge_consents()
    broker.metrics()


def assert_nothing_unused(broker):
    imported = (broker.directory / "imported").read_text().split()
    assert "rivven.app.broker" in imported
    late = {name for name, each in select(*FEATURES_UNUSED).items() if not each.path.endswith(ALWAYS_LOADED)}
    assert {*late, *select(*CORE_UNUSED), "boto3", "botocore"} & set(imported) == set()


def test_single_node_without_bucket_or_bridges_does_not_import_their_code(tmp_path):
    with noting_imports(ShippedBroker(tmp_path)) as broker, Client(broker.connection()) as client:
        use(broker, client, client.create_topic())
    assert_nothing_unused(broker)


@pytest.mark.cluster
@pytest.mark.nightly
def test_cluster_without_bucket_or_bridges_does_not_import_their_code(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    nodes = [noting_imports(node) for node in cluster.nodes.values()]
    with cluster:
        topic = cluster.create_topic(replicas=[[1, 2]])
        with cluster.client(cluster.leader(topic)) as client:
            use(cluster[cluster.quorum().leader_id], client, topic)
    for node in nodes:
        assert_nothing_unused(node)
