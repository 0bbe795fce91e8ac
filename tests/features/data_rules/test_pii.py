"""Detection of personal data on a running broker. All numbers and addresses here are synthetic."""

import io
import json
import re
from itertools import islice, product
from pathlib import Path
from string import ascii_lowercase
from types import SimpleNamespace

import fastavro
import pytest
import yaml
from confluent_kafka import Producer

from rivven.errors import ErrorCode
from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from rivven_client.formats.registry import RegistryApi
from tests.conformance.client import Client, batch, fresh, read_all
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGE = (Path(__file__).parents[3] / "docs/secure/pii.md").read_text()
NODE, RULES = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL))
CARD, SSN, MAIL = "4111-1111-1111-1111", "123-45-6789", "zoe.canary@example.com"
MASK = {"name": "cards", "topics": ["masked*"], "type": "MaskField", "config": {"fields": ["card"]}}
VALID = {"name": "valid", "topics": ["valid*"], "type": "Validate"}


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("pii"), extra=NODE).unharmed() as broker:
        with Client(broker.connection()) as client:
            api = api_of(broker)
            api.put(path("rules"), {"rules": [*RULES["rules"], MASK, VALID]})
            yield SimpleNamespace(
                broker=broker, client=client, api=api, registry=RegistryApi(api._profile, 60)
            )
        told = broker.logged() + broker.metrics() + json.dumps(trail.events(broker))
        assert not [value for value in (CARD, CARD.replace("-", ""), SSN, MAIL) if value in told]


def write(connection, topic, *records):
    """Each record is a value, or the arguments of `produce`. Returns the errors."""
    producer, errors = Producer(connection.librdkafka() | {"compression.type": "lz4"}), []
    for record in records:
        arguments = record if isinstance(record, dict) else {"value": record}
        producer.produce(
            topic, on_delivery=lambda error, _: errors.append(error and error.code()), **arguments
        )
        assert producer.flush(60) == 0
    return errors


def stored(client, topic):
    return list(read_all(client.fetch(topic, 0).records))


def findings(api, topic):
    rows = api.get(path("rules", "findings"))["findings"]
    return sorted((r["field"], r["pattern"], r["action"], r["count"]) for r in rows if r["topic"] == topic)


def scan(broker, topic, account=None, *more):
    done = rivven_as(broker, account, "rules", "scan", topic, "-o", "json", *more)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def counts(report):
    return {(each["field"], each["pattern"]): each["count"] for each in report["findings"]}


def test_documented_pii_detection_reports_findings_and_stores_records_unchanged(w):
    topic = w.client.create_topic()
    before = w.broker.metric("rivven_pii_findings_total", required=False)
    values = [
        json.dumps({"card": CARD, "at_us": 1712345678901234, "wrong": "4111-1111-1111-1112"}),
        '{"card":4111111111111111,"buyer":{"ssn":"\\u003123-45-6789"}}',
        json.dumps({SSN: {"card": "none"}}),
    ]
    carried = {"value": f"{{ broken {SSN}", "key": CARD, "headers": [("who", SSN)]}
    assert write(w.broker.connection(), topic, *values, carried) == [None] * 4
    assert [record.value.decode() for record in stored(w.client, topic)] == [*values, carried["value"]]
    assert findings(w.api, topic) == [
        ("/*", "ssn", "warn", 1),
        ("/buyer/ssn", "ssn", "warn", 1),
        ("/card", "credit_card", "warn", 2),
        ("header who", "ssn", "warn", 1),
        ("key", "credit_card", "warn", 1),
        ("value", "ssn", "warn", 1),
    ]
    assert w.broker.metric("rivven_pii_findings_total") == before + 7
    first = trail.wait_for(w.broker, lambda e: e["action"] == "detect" and topic in e["resource"], 6)[0]
    assert w.broker.admin.user in first["principal"]
    assert (first["details"]["field"], first["details"]["pattern"]) == ("/card", "credit_card")


def test_pii_rule_masks_or_rejects_records_by_severity(w):
    topic = w.client.create_topic(fresh("support"))
    masked = {"value": f'{{"note":"ask {MAIL} or EMP-123456","price":1.50}}', "headers": [("from", MAIL)]}
    binary = {"value": b"\x16" + MAIL.encode() + b"\xff", "key": MAIL}
    errors = write(w.broker.connection(), topic, masked, binary, json.dumps({"note": CARD}))
    assert errors == [None, None, ErrorCode.INVALID_RECORD]
    first, second = stored(w.client, topic)
    assert (first.value, first.headers) == (b'{"note":"ask **** or ****","price":1.50}', [("from", b"****")])
    assert second.value == b"\x16" + b"*" * len(MAIL) + b"\xff"
    assert re.fullmatch(b"[A-Z2-7]{26}", second.key)
    refused = w.client.produce(topic, batch(b"{}", json.dumps({"a": [{"note": CARD}]}).encode()))
    ((index, message),) = [
        (each.batch_index, each.batch_index_error_message) for each in refused.record_errors
    ]
    assert index == 1 and CARD not in message
    assert all(word in message for word in ("no-stray-data", "/note", "credit_card"))


def test_pii_mask_keeps_an_avro_record_decodable(w):
    topic = w.client.create_topic(fresh("support"))
    schema = {"type": "record", "name": "R", "fields": [{"name": n, "type": "string"} for n in ("a", "b")]}
    number = w.registry.register(f"{topic}-value", {"schema": json.dumps(schema)})["id"]
    fastavro.schemaless_writer(out := io.BytesIO(), schema, {"a": f"to {MAIL}", "b": "kept"})
    w.client.produced(topic, b"\0" + number.to_bytes(4) + out.getvalue())
    (record,) = stored(w.client, topic)
    assert fastavro.schemaless_reader(io.BytesIO(record.value[5:]), schema) == {"a": "to ****", "b": "kept"}


def test_validate_rule_rejects_records_that_break_their_json_schema(w):
    topic = w.client.create_topic(fresh("valid"))
    schema = {"properties": {"n": {"type": "integer"}}}
    body = {"schemaType": "JSON", "schema": json.dumps(schema)}
    prefix = b"\0" + w.registry.register(f"{topic}-value", body)["id"].to_bytes(4)
    w.client.produced(topic, prefix + b'{"n":1}')
    for value, why in (
        (f'{{"n":"{MAIL}"}}', "/n: it breaks"),
        (f'{{"n":"{MAIL}","n":1}}', "same name twice"),
    ):
        refused = w.client.produce(topic, batch(prefix + value.encode()))
        assert refused.error_code == ErrorCode.INVALID_RECORD
        assert why in refused.error_message and MAIL not in refused.error_message


def test_long_text_full_of_pii_matches_is_masked_completely(w):
    topic = w.client.create_topic(fresh("support"))
    w.client.produced(topic, json.dumps({"to": f"{MAIL} " * 3_000}).encode())
    assert set(json.loads(stored(w.client, topic)[0].value)["to"]) == {"*", " "}


def test_pii_scan_reports_stored_findings_and_can_resume(w):
    topic = w.client.create_topic(partitions=3)
    for partition in (0, 2):
        w.client.produced(topic, json.dumps({"card": CARD, "to": [MAIL, MAIL]}).encode(), partition=partition)
        w.client.produced(topic, b"{}", f"from 192.0.2.1 {SSN}".encode(), None, partition=partition, codec=1)
    report = scan(w.broker, topic)
    assert (report["records"], report["masked"], report["next"]) == (8, False, None)
    in_one = {
        ("/card", "credit_card"): 1,
        ("/to/*", "email"): 2,
        ("value", "ip_address"): 1,
        ("value", "ssn"): 1,
    }
    assert counts(report) == {key: 2 * count for key, count in in_one.items()}
    assert counts(scan(w.broker, topic, None, "--resume", "0:1:1")) == in_one
    table = rivven_as(w.broker, None, "rules", "scan", topic).stdout
    assert re.search(r"/card +credit_card +high +2", table) and CARD not in table
    assert "no such topic" in rivven_as(w.broker, None, "rules", "scan", "none").stderr


def test_pii_scan_in_many_steps_counts_each_record_once(w):
    topic = w.client.create_topic()
    names = map("".join, product(ascii_lowercase, repeat=3))
    for _ in range(64):  # A step ends early when it has found 1,000 fields.
        value = json.dumps(dict.fromkeys(islice(names, 30), "a@b.example"))
        w.client.produced(topic, value.encode(), codec=1)
    assert w.api.get(path("rules", "scan", topic))["next"] is not None
    report = scan(w.broker, topic)
    assert report["records"] == 64 and sum(counts(report).values()) == 64 * 30


def test_pii_scan_shows_no_more_than_its_caller_may_read(w):
    topic = w.client.create_topic(fresh("masked"))
    w.client.produced(topic, json.dumps({"card": CARD, "to": MAIL}).encode())
    reader = w.client.create_user()
    for asked in (path("rules", "scan", topic), path("rules", "findings")):
        with pytest.raises(ClientFailed, match="not allowed"):
            api_of(w.broker, reader).get(asked)
    with admin_of(w.broker) as admin:
        admin.create_role("scanning", {f"topic:{topic}": ["consume"]})
        admin.grant("scanning", f"user:{reader.user}")
    report = scan(w.broker, topic, reader)
    assert report["masked"] and counts(report) == {("/to", "email"): 1}
    assert ("/card", "credit_card") in counts(scan(w.broker, topic))


def test_pii_detection_covers_a_tenant_and_shows_it_only_its_own_findings(w):
    tenant, topic = make_tenant(w.broker, "acme"), w.client.create_topic()
    w.client.produced(topic, json.dumps({"root": SSN}).encode())
    with Client(tenant.connection()) as client:
        client.produced(client.create_topic(topic), json.dumps({"own": SSN}).encode())
    assert findings(tenant.api(), topic) == [("/own", "ssn", "warn", 1)]
    assert findings(w.api, topic) == [("/root", "ssn", "warn", 1)]
    assert counts(scan(w.broker, topic, tenant.account())) == {("/own", "ssn"): 1}
    # The tenant's own trail is a topic of the broker's, and gets the finding without causing another.
    with Client(tenant.connection("default")) as client:
        w.broker.until(lambda: b'"detect"' in b"".join(r.value for r in stored(client, "__rivven_audit")))
    assert tenant.api("default").get(path("rules", "findings"))["findings"] == []


@pytest.mark.cluster
def test_any_node_shows_pii_findings_and_scans_partitions_of_the_whole_cluster(tmp_path):
    with ShippedCluster(tmp_path, 2, extra=NODE) as cluster:
        topic = cluster.create_topic(replicas=[[1], [2]])
        records = [{"value": json.dumps({"card": CARD}), "partition": index} for index in (0, 1)]
        assert write(cluster.connection(), topic, *records) == [None, None]
        assert findings(api_of(cluster[1]), topic) == [("/card", "credit_card", "warn", 2)]
        assert counts(scan(cluster[2], topic)) == {("/card", "credit_card"): 2}
