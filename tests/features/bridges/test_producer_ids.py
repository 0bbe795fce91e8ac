"""A producer that runs on through a switch shares its id with nobody, so none of its records is dropped."""

from __future__ import annotations

import shutil

import pytest
from confluent_kafka import Producer

from tests.features.bridges.sites import SECONDS, Site
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port

pytestmark = pytest.mark.slow


def send(producer, *values):
    for value in values:
        errors = []
        producer.produce("orders", value, partition=0, on_delivery=lambda e, _, to=errors: to.append(e))
        assert not producer.flush(SECONDS) and errors == [None]


def test_producer_that_outlives_a_restore_of_the_disks_loses_no_later_record(tmp_path):
    listener = {"name": "sasl_ssl", "bind": f"127.0.0.1:{free_port()}", "protocol": "sasl_ssl"}
    with ShippedBroker(tmp_path / "broker", extra={"listeners": [listener]}) as broker:
        site = Site(broker)
        site.create("orders")
        broker.stop()
        shutil.copytree(broker.data, tmp_path / "backup")
        broker.start()
        running = Producer(site.settings(enable_idempotence=True))
        send(running, "after the backup")
        broker.stop()
        shutil.rmtree(broker.data)
        shutil.copytree(tmp_path / "backup", broker.data)
        broker.start()

        started = Producer(site.settings(enable_idempotence=True))
        send(started, "new-1", "new-2", "new-3")
        send(running, "old-1", "old-2")

        assert [value for _, value in site.read("orders", 4)] == ["new-1", "new-2", "new-3", "old-1"]
        del running, started
