"""What is changed in the topic handle reaches every way of writing and reading, and so do quotas."""

import sys

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tests.architecture.source import ROOT
from tests.conformance.client import fresh
from tests.conformance.settings import set_quotas
from tests.conformance.sharing import Sharer, configure
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    made = ShippedBroker(tmp_path_factory.mktemp("handle"), protocols=("sasl_ssl", "sasl_plaintext"))
    made.program = made.directory / "patched"
    made.program.write_text(
        f"#!{sys.executable}\nimport sys\nsys.path.append({str(ROOT)!r})\n"
        "from tests.conformance.patched_broker import main\nif __name__ == '__main__':\n    main()\n"
    )
    made.program.chmod(0o700)
    with made.unharmed():
        yield made


class Librdkafka:
    """A client with an id of its own, and the throttle times that it was told."""

    def __init__(self, broker, kind, **settings):
        self.broker, self.name, self.throttles = broker, fresh("client"), []
        settings |= {"client.id": self.name, "throttle_cb": self.throttled}
        self.client = kind(broker.connection().librdkafka() | settings)

    def throttled(self, event):
        if event.throttle_time:
            self.throttles.append(event.throttle_time)

    def decoded(self):
        return self.broker.logged().count(f"decoded for {self.name}")

    def send(self, topic, value):
        errors = []
        self.client.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        assert self.client.flush(60) == 0
        return errors[0] and errors[0].code()


def test_validation_added_to_the_topic_handle_also_rejects_repeated_produce_requests(broker, admin):
    topic, producer = admin.create_topic(), Librdkafka(broker, Producer)
    assert [producer.send(topic, b"fine") for _ in range(3)] == [None] * 3
    assert producer.broker.until(producer.decoded) == 1
    assert producer.send(topic, b"forbidden") == KafkaError.INVALID_RECORD
    assert Librdkafka(broker, Producer).send(topic, b"forbidden") == KafkaError.INVALID_RECORD
    assert admin.values(topic) == [b"fine"] * 3


def test_read_transformation_in_the_topic_handle_applies_to_fetch_share_fetch_and_the_console(broker, admin):
    topic = admin.create_topic()
    assert configure(admin, topic, auto_offset_reset="earliest") == 0
    admin.produced(topic, b"a secret")
    assert admin.values(topic) == [b"a ******"]
    assert Sharer(admin, topic).wait() == [(b"a ******", 1)]
    visitor, path = Visitor(web_of(broker)), f"/topics/{topic}/search"
    assert len(visitor.do("POST", path, text="a ******")["items"]) == 1
    assert visitor.do("POST", path, text="secret")["items"] == []


def test_produce_quota_throttles_a_producer_whose_requests_use_the_fast_path(broker, admin):
    topic, producer = admin.create_topic(), Librdkafka(broker, Producer)
    entity = (("client-id", producer.name),)
    assert producer.send(topic, bytes(50_000)) is None and producer.throttles == []
    set_quotas(admin, entity, producer_byte_rate=40_000)
    assert producer.send(topic, bytes(50_000)) is None
    broker.until(lambda: producer.client.poll(0) is not None and producer.throttles)
    assert producer.throttles == [pytest.approx(0.252, abs=0.002)]  # What is above one second's bytes.
    set_quotas(admin, entity, producer_byte_rate=None)
    before = broker.metric("rivven_requests_throttled_total")
    assert producer.send(topic, bytes(50_000)) is None
    assert broker.metric("rivven_requests_throttled_total") == before
    assert broker.until(producer.decoded) == 1 and len(admin.values(topic)) == 3


def test_request_quota_throttles_an_idle_consumer_whose_fetches_use_the_fast_path(broker, admin):
    topic = admin.create_topic()
    consumer = Librdkafka(broker, Consumer, **{"group.id": topic, "fetch.wait.max.ms": 10})
    try:
        consumer.client.assign([TopicPartition(topic, 0, 0)])
        broker.until(consumer.decoded)
        set_quotas(admin, (("client-id", consumer.name),), request_percentage=0.05)
        broker.until(lambda: consumer.client.poll(0.01) is None and len(consumer.throttles) >= 5)
        assert consumer.decoded() <= 2  # The change of the metadata has the rights checked in full, once.
    finally:
        consumer.client.close()
