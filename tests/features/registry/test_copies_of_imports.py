"""Copies of imported records keep their owner's schema ids, and are never read with another schema."""

from types import SimpleNamespace

import pytest
from confluent_kafka.schema_registry import SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven.types import Operation, ResourceType
from tests.conformance import sharing
from tests.conformance.client import fresh, read_all
from tests.console.visitor import Visitor
from tests.features.dead_letters.queues import copies, reject_all
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.promises.neighbours import callers, small_broker
from tests.shipped.registry import RegistryHttp, confluent_client, record
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

PAYMENT, STOCK = record("customer", name="Payment"), record("item", name="Stock")
ANN = b"\x06ann"
PAID, STOCKED, IN_DOUBT = {"customer": "ann"}, {"item": "ann"}, 40403


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with small_broker(tmp_path_factory.mktemp("broker")).unharmed() as made:
        yield made


@pytest.fixture
def w(broker):
    accounts = [make_tenant(broker, fresh(name)).account() for name in ("shop", "partner")]
    with (
        callers(broker, *accounts) as made,
        RegistryHttp(broker, accounts[0]) as owners,
        RegistryHttp(broker, accounts[1]) as own,
    ):
        owner, importer = made.values()
        alias = owner.share(owner.kafka.create_topic("payments"), importer)
        yield SimpleNamespace(owner=owner, importer=importer, alias=alias, owners=owners, own=own)


@pytest.fixture
def value(w):
    """A payment whose id means stock in the importer's registry, as after an upgrade from 0.10.0."""
    assert w.owners.import_schema("payments-value", PAYMENT, 1)["id"] == 1
    assert w.own.import_schema("stock-value", STOCK, 1)["id"] == 1
    return b"\0" + (1).to_bytes(4) + ANN


def decoded(w, topic, value):
    """What Confluent's deserializer makes of a value in one of the importer's topics, or its error code."""
    with confluent_client(w.importer.broker, w.importer.account) as client:
        try:
            return AvroDeserializer(client)(value, SerializationContext(topic, MessageField.VALUE))
        except SchemaRegistryError as error:
            return error.error_code


def test_new_ids_differ_between_namespaces_so_a_dead_letter_gets_the_owners_schema(w):
    schema_id = w.owners.register("payments-value", PAYMENT)
    assert w.own.register("stock-value", STOCK) != schema_id
    w.owner.kafka.produced("payments", b"\0" + schema_id.to_bytes(4) + ANN)
    letters = w.importer.kafka.create_topic("dlq.all", **sharing.TAKES_LETTERS)
    assert sharing.send_dead_letters(w.importer.kafka, w.alias, letters) == 0
    member = reject_all(w.importer.kafka, w.alias)
    [copy] = w.importer.broker.until(lambda: member.progress()[1] == 0 and w.importer.kafka.values(letters))
    assert decoded(w, letters, copy) == PAID
    assert "Payment" in w.own.read(f"/schemas/ids/{schema_id}")["schema"]


def test_id_of_both_namespaces_means_the_schema_of_the_topic_that_feeds_the_copy(w, value):
    w.owner.kafka.produced("payments", value)
    letters = w.importer.kafka.create_topic(f"dlq.{w.alias}", **sharing.TAKES_LETTERS)
    assert sharing.send_dead_letters(w.importer.kafka, w.alias, letters) == 0
    assert copies(reject_all(w.importer.kafka, w.alias)) == [value]
    for topic in "stock", "filtered", "further", "counted", "mixed":
        w.importer.kafka.create_topic(topic)
    with admin_of(w.importer.broker, w.importer.account) as admin:
        import_module(admin, guests.copy(), "copy")
        flows = {w.alias: ["filtered", "mixed"], "filtered": ["further"], "stock": ["counted", "mixed"]}
        for source, outputs in flows.items():
            admin.deploy_transform(source, input=source, outputs=outputs, module="copy")
    expected = dict.fromkeys((w.alias, letters, "filtered", "further"), PAID)
    expected |= dict.fromkeys(("stock", "dlq.stock", "counted"), STOCKED)
    expected |= dict.fromkeys(("mixed", "copied-by-a-program"), IN_DOUBT)
    assert {topic: decoded(w, topic, value) for topic in expected} == expected

    assert w.own.register("copied-by-a-program-value", STOCK) == 1
    assert decoded(w, "copied-by-a-program", value) == STOCKED
    w.owner.do("DELETE", f"/v1/exports/payments/{w.importer.realm}")
    assert (decoded(w, "filtered", value), decoded(w, "counted", value)) == (IN_DOUBT, STOCKED)


def test_neither_a_mask_nor_the_console_reads_a_copy_with_the_importers_schema(w, value):
    """Read as stock, the payment would have no `customer`, and pass in clear."""
    letters, stock = (w.importer.kafka.create_topic(name) for name in (f"dlq.{w.alias}", "stock"))
    for topic in letters, stock:
        w.importer.kafka.produced(topic, value)
    mask = {"name": "names", "topics": ["*"], "type": "MaskField", "config": {"fields": ["customer"]}}
    w.importer.do("PUT", "/v1/rules", {"rules": [mask]})
    reader = w.importer.new_user((Operation.READ, ResourceType.TOPIC, "*")).kafka
    assert (read_all(reader.fetch(letters, 0).records), reader.values(stock)) == ([], [value])
    visitor = Visitor(w.importer.web)
    assert (visitor.found(letters, text="item"), visitor.found(stock, text="item")) == ([], [(0, 0)])
    w.importer.do("DELETE", f"/v1/imports/{w.alias}")
    assert reader.values(letters) == [value]  # The plan follows the imports.
