"""Consumes and changes settings as a tenant's client."""

from contextlib import closing

from confluent_kafka import Consumer

from rivven.protocol import messages as m
from tests.conformance.sharing import ask
from tests.conformance.transactional import worst
from tests.shipped.waiting import until


def subscribed(login, group, topic, protocol="classic"):
    settings = {"group.id": group, "auto.offset.reset": "earliest", "group.protocol": protocol}
    consumer = Consumer(login.librdkafka() | settings)
    consumer.subscribe([topic])
    return closing(consumer)


def first(consumer):
    message = until(lambda: consumer.poll(0.1))
    return message.topic(), message.value()


def alter(client, kind, resource, setting, value):
    request = m.IncrementalAlterConfigsRequest
    configs = [request.AlterableConfig(name=setting, value=value)]
    changed = request.AlterConfigsResource(resource_type=kind, resource_name=resource, configs=configs)
    return worst(ask(client, request(resources=[changed])))
