"""Clients that others wrote against the registry of three nodes, each step on another node."""

import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.rpc.context.attribute_context_pb2 import AttributeContext

from tests.conformance.client import fresh
from tests.interop.programs import CLIENTS
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import RegistryHttp, confluent_client, record, user_with
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("registry")) as made:
        made.wait_whole()
        yield made


@pytest.fixture(scope="module")
def accounts(cluster):
    """A producer and a consumer with no more rights than they need for Kafka."""
    made = [user_with(cluster[1], {"topic:shop*": [action]}) for action in ("produce", "consume")]
    for node in cluster.nodes.values():
        with RegistryHttp(node, made[1]) as http:
            until(lambda: http.read("/subjects/shop/versions") == "E40401")
    return made


def avro(writer, reader, conf):
    inner = fresh("shop")
    writer.register_schema(inner, Schema(record("city", name="Address"), "AVRO"))
    text = record("id", {"name": "to", "type": "Address"})
    schema = Schema(text, "AVRO", [SchemaReference("Address", inner, 1)])
    return (
        AvroSerializer(writer, schema, conf=conf),
        AvroDeserializer(reader),
        {"id": "7", "to": {"city": "Köln"}},
    )


def json_schema(writer, reader, conf):
    text = json.dumps({"title": "Order", "type": "object", "properties": {"id": {"type": "integer"}}})
    return (
        JSONSerializer(text, writer, conf=conf),
        JSONDeserializer(None, schema_registry_client=reader),
        {"id": 7},
    )


def protobuf(writer, reader, conf):
    """The message is a nested one, and its file imports others."""
    kind = AttributeContext.Peer
    return (
        ProtobufSerializer(kind, writer, conf),
        ProtobufDeserializer(kind, {}, reader),
        kind(ip="::1", port=7),
    )


@pytest.mark.parametrize("serializers", [avro, json_schema, protobuf])
@pytest.mark.parametrize(
    "conf", [{}, {"schema.id.serializer": header_schema_id_serializer}], ids=["prefix", "header"]
)
def test_confluents_serializers_need_only_the_rights_of_their_topic(cluster, accounts, serializers, conf):
    with (
        confluent_client(cluster[2], accounts[0]) as writer,
        confluent_client(cluster[3], accounts[1]) as reader,
    ):
        write, read, value = serializers(writer, reader, dict(conf))
        context = SerializationContext(fresh("shop"), MessageField.VALUE, [])
        payload = write(value, context)
        assert bool(context.headers) == bool(conf)
        assert read(payload, context) == value
        with pytest.raises(SchemaRegistryError) as refused:
            reader.register_schema(f"{context.topic}-key", Schema('"int"', "AVRO"))
        assert refused.value.http_status_code == 403


def test_concurrent_schema_registrations_on_all_nodes_are_checked_against_each_other(cluster):
    subject = fresh("race")

    def register(number):
        with RegistryHttp(cluster[1 + number % 3]) as http:
            return http.register(subject, record(f"only{number}"))

    with ThreadPoolExecutor(6) as threads:
        assert list(threads.map(register, range(6))).count("E409") == 5


def run(command, cluster, directory):
    node, urls = cluster[1], [f"{each.admin_url()}/registry" for each in cluster.nodes.values()]
    command = [*command, node.pki.ca, node.admin.user, fresh("other"), *urls]
    done = subprocess.run(
        command, cwd=directory, input=node.admin.password, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.nightly
def test_franz_go_client_registers_checks_and_deletes_schemas_in_a_cluster(cluster):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    seen = run(["go", "run", "./registry"], cluster, CLIENTS / "go")
    assert seen.pop("id") == seen.pop("found") and json.loads(seen.pop("schema"))["name"] == "Go"
    assert seen == {
        "version": 1,
        "compatible": False,
        "incompatible": 409,
        "level": "NONE",
        "second": 2,
        "deleted": [1, 2],
        "gone": 40401,
        "stranger": 401,
    }


@pytest.mark.nightly
def test_nodejs_client_round_trips_all_schema_formats_through_a_cluster_registry(cluster, node):
    seen = run(["node", "registry.mjs"], cluster, CLIENTS / "node")
    assert seen == {kind: {"value": 7, "latest": True} for kind in ("AVRO", "JSON", "PROTOBUF")}


@pytest.mark.nightly
def test_registry_without_quorum_serves_known_ids_and_never_answers_not_found(cluster):
    with RegistryHttp(cluster[1]) as http:
        number = http.register(subject := fresh("s"), record("kept"))
        cluster[2].kill()
        cluster[3].kill()
        assert http.read(f"/schemas/ids/{number + 1}") == "E50003"
        assert "kept" in http.read(f"/schemas/ids/{number}")["schema"]
        assert http.read(f"/subjects/{subject}/versions") == [1]
        assert http.register(subject, record("kept")) == number
    cluster.start(2, 3)
    cluster.wait_whole()
    with RegistryHttp(cluster[3]) as http:
        assert http.read(f"/subjects/{subject}/versions/latest")["id"] == number
