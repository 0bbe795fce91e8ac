"""The guards of an erasure order, on the shipped broker: rights, the topic, the wait, and bad input."""

import json
import secrets

import pytest

from rivven.keys.shredding.certificate import RECORDS_FORMAT, CertificateRefused, verify
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.features.caches.web import web
from tests.features.tiered_storage.tiered import alter
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.dev import DevBroker
from tests.shipped.erasures import CANARY, ERASABLE, NO_WAIT, erase, let_erase, searched
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow

ORDERS = "/v1/erasures"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("orders")).unharmed() as running:
        let_erase(api_of(running), running.admin.user, "t*")
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as client:
        yield client


@pytest.fixture
def http(broker):
    with web(broker) as client:
        yield client


def planned(client, name=None, **configs):
    topic = client.create_topic(name, **ERASABLE | configs)
    client.produced(topic, b"stays", CANARY)
    return {"id": secrets.token_hex(16), "ticket": "DPO-1", "topics": [searched(client, topic)]}


def test_erasure_order_is_listed_during_its_one_day_waiting_period_and_can_be_cancelled(broker, client, http):
    body = planned(client)
    order, at = http.post(ORDERS, json=body).json(), f"{ORDERS}/{body['id']}"
    assert (order["state"], order["starts_ms"] - order["requested_ms"]) == ("waiting", 86_400_000)
    assert http.post(ORDERS, json=body).json() == order
    assert broker.metric("rivven_erasure_orders_waiting") >= 1
    assert broker.logs(f"has ordered erasure {body['id']}")
    broker.restart()
    with web(broker) as http, Client(broker.connection()) as client:
        topic = body["topics"][0]["topic"]
        assert order in http.get(ORDERS).json()["items"]
        assert http.get(f"{at}/records").json()["topics"] == [{**body["topics"][0], "compacted": False}]
        assert "no certificate" in http.get(f"{at}/certificate").json()["detail"]
        assert "wait is not over" in http.post(f"{at}/tombstones", json={"topics": []}).json()["detail"]
        with web(broker, viewer := client.create_user()) as other:
            assert (other.get(ORDERS).json()["items"], other.get(at).status_code) == ([], 404)
            client.allow(viewer.user, Operation.DESCRIBE, ResourceType.TOPIC, topic)
            assert other.get(at).json() == order
            assert other.post(f"{at}/cancel", json={}).status_code == 403
            client.allow(viewer.user, Operation.ALTER_CONFIGS, ResourceType.TOPIC, topic)
            assert other.post(f"/dry-run{at}/cancel", json={}).status_code == 204
            assert http.get(at).json() == order
            assert other.post(f"{at}/cancel", json={}).json()["state"] == "cancelled"
        assert client.values(topic) == [b"stays", CANARY]
    trail.wait_for(broker, lambda each: (each["action"], each["result"]) == ("erase_cancel", "success"))
    audited = next(each for each in trail.events(broker) if order["digest"] in json.dumps(each))
    assert (audited["principal"], audited["details"]["ticket"]) == ("user:admin", "DPO-1")


def test_erasure_order_for_two_topics_is_visible_to_a_user_with_rights_on_only_the_first(
    broker, client, http
):
    body, [own] = planned(client), planned(client)["topics"]
    hidden, at = body["topics"][0]["topic"], f"{ORDERS}/{body['id']}"
    body["topics"].append(own)
    assert http.post(ORDERS, json=body).json()["records"] == 2
    assert alter(client, hidden, erasure_enable="false").error_code == 0
    with web(broker, owner := client.create_user()) as other:
        client.allow(owner.user, Operation.DESCRIBE, ResourceType.TOPIC, own["topic"])
        [seen] = other.get(ORDERS).json()["items"]
        assert (seen["state"], seen["records"], seen) == ("held", 1, other.get(at).json())
        assert other.get(f"{at}/records").status_code == 404
        refused = other.post(f"{at}/cancel", json={})
        assert refused.status_code == 403 and hidden not in refused.text + json.dumps(seen)
        client.allow(owner.user, Operation.ALTER_CONFIGS, ResourceType.TOPIC, own["topic"])
        assert other.post(f"{at}/cancel", json={}).json()["state"] == "cancelled"


def test_erasure_order_needs_the_erase_right_and_a_topic_that_enables_erasure(client, http):
    refused = http.post(ORDERS, json=planned(client, "other"))
    assert refused.status_code == 403
    assert refused.json()["detail"].endswith("needs ERASE on topic:other")
    assert "erasure.enable=true" in http.post(ORDERS, json=planned(client, erasure_enable="false")).text
    body = planned(client)
    name = body["topics"][0]["topic"]
    assert client.delete_topic(name) == 0
    client.create_topic(name, **ERASABLE)
    assert "created again since the search" in http.post(ORDERS, json=body).text


@pytest.mark.parametrize(
    "change",
    [
        {"offsets": [1, 1], "timestamps": [0, 0]},
        {"offsets": [2]},
        {"offsets": [-1]},
        {"start": 2},
        {"timestamps": []},
        {"timestamps": [2**63]},
        {"partition": 1},
        {"end": 30_000, "offsets": list(range(20_001)), "timestamps": [0] * 20_001},
    ],
    ids=lambda change: "-".join(change),
)
def test_erasure_order_with_an_invalid_record_list_is_refused(client, http, change):
    body = planned(client)
    body["topics"][0]["partitions"][0] |= change
    assert http.post(ORDERS, json=body).status_code in (404, 422)
    assert http.get(f"{ORDERS}/{body['id']}").status_code == 404


def test_erasure_certificate_verifies_offline_and_survives_a_restart(tmp_path):
    with ShippedBroker(tmp_path, settings=NO_WAIT).unharmed() as broker:
        let_erase(api_of(broker), broker.admin.user)
        with Client(broker.connection()) as client, web(broker) as http:
            order = erase(api_of(broker), client, planned(client)["topics"][0]["topic"])
            [listed] = http.get(f"{ORDERS}/{order['id']}/records").json()["topics"][0]["partitions"]
            content = http.get(at := f"{ORDERS}/{order['id']}/certificate").content
            pem = http.get("/v1/erasure-key").json()["pem"].encode()
        stored = broker.data / "erasures" / f"0-{order['id']}.json"
        broker.until(stored.exists)
        broker.restart()
        with web(broker) as http:
            assert http.get(at).content == content == stored.read_bytes()
            assert http.post("/v1/keys/secrets/record-erasure/rotate", json={}).status_code == 201
            newer = http.get("/v1/erasure-key").json()["pem"].encode()
            assert newer != pem
            assert verify(http.get(at).content, newer, RECORDS_FORMAT).fields["digest"] == order["digest"]
    fields = verify(content, pem, RECORDS_FORMAT).fields
    assert fields["topics"][0]["partitions"] == [
        {
            "partition": 0,
            "offsets": [1],
            "timestamps": listed["timestamps"],
            "searched_from": 0,
            "searched_to": 2,
        }
    ]
    assert (fields["nodes"], fields["bucket"], fields["digest"]) == ([1], "none", order["digest"])
    for named in ("mirrors", "transforms", "snapshots", "earlier versions of objects"):
        assert named in " ".join(fields["does_not_cover"])
    as_released = "earlier versions of objects that a bucket keeps, and copies of the bucket"
    assert as_released in fields["does_not_cover"]
    with pytest.raises(CertificateRefused, match="was changed"):
        verify(json.dumps(json.loads(content) | {"records": 2}).encode(), pem, RECORDS_FORMAT)
    with pytest.raises(CertificateRefused, match="rivven erase verify"):
        verify(content, pem)


@pytest.mark.no_fork
def test_broker_that_never_erases_does_not_import_the_erasure_code(tmp_path):
    dev = DevBroker(tmp_path)
    dev.server_environment["PYTHONPROFILEIMPORTTIME"] = "1"
    with dev:
        loaded = {line.split()[-1] for line in dev.printed().splitlines() if line.startswith("import time:")}
    assert {
        name for name in loaded if name.startswith(("rivven.features.erasure.", "rivven.log.erasure"))
    } <= {
        "rivven.features.erasure.start",
        "rivven.features.erasure.routes",
        "rivven.features.erasure.models",
    }
    assert "rivven.features.erasure.start" in loaded
    assert not [*tmp_path.rglob("record-erasure*"), *tmp_path.rglob("erasures")]
