"""A FastStream service on each of the two clients that it supports."""

from __future__ import annotations

import json
import sys

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.nightly_variants
@pytest.mark.parametrize("client", ["aiokafka", "confluent"])
def test_faststream_service_answers_every_order(manual, client):
    manual.replaced["from on_aiokafka"] = f"from on_{client}"
    manual.follow("billing", "FastStream")
    topics = manual.topics
    topics.create_topic("orders")
    topics.create_topic("invoices")
    topics.write("orders", [json.dumps({"id": n}) for n in range(20)])

    service = manual.start("service", [sys.executable, "billing.py"])
    service.until(lambda: len(topics.values("invoices")) >= 20)
    service.stop()

    assert list(map(json.loads, topics.values("invoices"))) == [{"order": n} for n in range(20)]
    assert topics.committed("billing") == 20
    assert not manual.unused_rights()
