"""Run `pytest` in this folder. The fixture comes with the broker's package."""

from datetime import timedelta

import pytest
from fastapi.testclient import TestClient
from signup import app, broker

from rivven_client.sync import Admin


@pytest.fixture
def client(rivven_broker):
    login = rivven_broker.settings_for("rivven")
    with Admin(**login) as admin:
        admin.create_cache("signup-results", timedelta(hours=1))
    broker.with_login(**login)
    with TestClient(app) as running:
        yield running


@pytest.mark.rivven(queues=["signups"])
def test_signup_job_succeeds_for_an_email_address_and_is_dead_lettered_otherwise(client, rivven_broker):
    ann = client.post("/signups", params={"address": "ann@example.com"}).json()["id"]
    bob = client.post("/signups", params={"address": "bob"}).json()["id"]
    assert client.get(f"/signups/{ann}").json() == {"state": "waiting"}

    client.portal.call(broker.run_until_empty)  # in an async test: await broker.run_until_empty()

    assert client.get(f"/signups/{ann}").json() == {"state": "mailed ann@example.com"}
    assert client.get(f"/signups/{bob}").json() == {"state": "failed", "why": "not an address"}
    assert len(rivven_broker.records("dlq.signups")) == 1
