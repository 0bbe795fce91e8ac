"""Kafka Connect's JsonConverter writes keys and values, and reads them again after the broker's masks."""

from __future__ import annotations

import json
import subprocess
from itertools import count

import pytest

from rivven.records.batch import Record, build_batch, iterate_batches, read_records
from tests.conformance.client import Client, fresh, now_ms
from tests.ecosystem.installing import java_command
from tests.features.data_rules.canary import make_reader
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.unit.rules.envelopes import DECIMAL, SECRET, envelope, of, struct

pytestmark = pytest.mark.nightly

LOGICAL = "org.apache.kafka.connect.data."
COLUMNS = {
    "card": (of("string", default=SECRET), SECRET),
    "pay": (DECIMAL | {"default": "AeJA"}, "AeJA"),
    "photo": (of("bytes", optional=True), "AeJA"),
    "born": (of("int32", name=f"{LOGICAL}Date"), 9000),
    "wakes": (of("int32", name=f"{LOGICAL}Time"), 9000),
    "seen": (of("int64", name=f"{LOGICAL}Timestamp"), 9000),
    "small": (of("int8"), 9),
    "weight": (of("double"), 9.5),
    "member": (of("boolean"), True),
    "bonuses": (of("array", items=DECIMAL), ["AeJA"]),
    "by_name": (of("map", keys=of("string"), values=DECIMAL), {"may": "AeJA"}),
    "by_number": (of("map", keys=of("int32"), values=DECIMAL), [[5, "AeJA"]]),
    "home": (struct(rent=DECIMAL), {"rent": "AeJA"}),
}
MASKS = {
    "names": {"fields": [*COLUMNS, "name", "type"]},
    "rows": {"fields": ["/payload/before", "after"]},
    "rest": {"except": ["op"]},
    "written": {"when": "write", "except": ["op"]},
}


def converted(texts):
    command = java_command("connect", "Converting")
    done = subprocess.run(command, input=b"\n".join(texts), capture_output=True, check=False, timeout=300)
    assert done.returncode == 0, done.stderr.decode()[-2000:]
    return done.stdout.splitlines()


def test_connect_json_converter_reads_masked_keys_and_values(tmp_path):
    row = struct(**{name: schema for name, (schema, _) in COLUMNS.items()}) | {"optional": True}
    values = {name: value for name, (_, value) in COLUMNS.items()}
    change = struct(before=row, after=row, op=of("string")) | {"name": "shop.public.staff.Envelope"}
    value, *keys = converted(
        [
            envelope(change, {"before": values, "after": values, "op": "u"}),
            *(envelope(struct(id=of("int32"), at=of("string")), {"id": n, "at": SECRET}) for n in range(3)),
            *(envelope(struct(id=schema), {"id": each}) for schema, each in COLUMNS.values()),
            envelope(of("int64"), 7),
        ]
    )
    batch = bytes(build_batch([Record(at, now_ms(), key, value, []) for at, key in zip(count(), keys)]))
    masked = []
    with ShippedBroker(tmp_path) as broker, admin_of(broker) as admin, Client(broker.connection()) as owner:
        topics = {name: owner.create_topic(fresh(name)) for name in MASKS}
        admin.apply_data_rules(
            [
                {"name": name, "topics": [topics[name]], "type": "MaskField", "config": MASKS[name]}
                for name in MASKS
            ]
        )
        with Client(broker.connection(account=make_reader(owner, admin))) as sink:
            for topic in topics.values():
                assert owner.produce(topic, batch).error_code == 0
                data = bytes(sink.fetch(topic, 0).records)
                records = [
                    each for at, header in iterate_batches(data) for each in read_records(data, at, header)
                ]
                assert len({each.key for each in records}) == len(keys)
                masked += [records[0].value, *(each.key for each in records)]
    read = converted(masked)
    assert not [text for text in masked for secret in (SECRET, "AeJA") if secret.encode() in text]
    for at in range(0, len(read), len(keys) + 1):
        value, *tokens = map(json.loads, read[at : at + len(keys) + 1])
        assert value["schema"]["name"] == change["name"] and value["payload"]["op"] == "u"
        assert [value["payload"]["after"][name] for name in ("pay", "born", "card")] == ["AA==", 0, "****"]
        assert len({json.dumps(each["payload"]) for each in tokens}) == len(keys)
