"""Erasure orders over the Admin API, and a topic in which one leaves every kind of gap."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field

from cramjam import snappy

from rivven.records.batch import assemble_batch, batch_body, iterate_batches, parse_header, read_records
from rivven.records.compression import SNAPPY
from rivven_client.admin.http import path
from tests.conformance.client import batch, fresh, produce_request
from tests.conformance.transactional import Transactional, settled, worst
from tests.shipped.waiting import until

NO_WAIT = {"erasure.wait.ms": 0}
CANARY = b"customer-4711"
SEGMENT_BYTES = 4000
ERASABLE = {"erasure_enable": "true", "segment_bytes": str(SEGMENT_BYTES)}
CODECS = range(5)


def let_erase(api, user, topics="*"):
    """An administrator grants the right that it lacks itself."""
    role = {"name": fresh("erasers"), "permissions": [{"resource": f"topic:{topics}", "actions": ["erase"]}]}
    api.post(path("roles"), role)
    api.post(path("roles", role["name"], "members"), {"members": [f"user:{user}"]})


def stored_batches(client, topic):
    """The header and the records of each batch of the first partition, aborted ones too."""
    offset, end = (client.list_offset(topic, which).offset for which in (-2, -1))
    while offset < end:
        data = bytes(until(lambda at=offset: client.fetch(topic, at, max_wait_ms=100).records))
        for at, header in iterate_batches(data):
            yield header, [] if header.is_control else list(read_records(data, at, header))
            offset = header.last_offset + 1


def searched(client, topic, text=CANARY):
    """The entry of an order for the values with this text, in a topic with one partition."""
    start, end = (client.list_offset(topic, which).offset for which in (-2, -1))
    found = [
        record
        for _, records in stored_batches(client, topic)
        for record in records
        if start <= record.offset < end and text in (record.value or b"")
    ]
    assert found
    listed = {"offsets": [each.offset for each in found], "timestamps": [each.timestamp for each in found]}
    partitions = [{"partition": 0, "start": start, "end": end, **listed}]
    return {"topic": topic, "topic_id": str(client.topic_id(topic)), "partitions": partitions}


def order_erasure(api, *topics):
    """Returns the order's id."""
    return api.post(path("erasures"), {"id": secrets.token_hex(16), "topics": [*topics]})["id"]


def wait_for_order(api, order_id, condition=lambda order: order["state"] == "complete"):
    last = {}

    def holds():
        last.update(api.get(path("erasures", order_id)))
        assert last["state"] != "failed", last
        return condition(last)

    until(holds, 120, lambda: repr(last))
    return last


def erase(api, client, *topics, text=CANARY):
    return wait_for_order(api, order_erasure(api, *(searched(client, each, text) for each in topics)))


@dataclass
class Gapped:
    """`committed` and `all` are the offsets and values that stay, with and without read_committed."""

    topic: str
    committed: list = field(default_factory=list)
    all: list = field(default_factory=list)
    end: int = 0

    def rows(self, isolation):
        return self.committed if isolation == "read_committed" else self.all

    def values(self, isolation):
        return [value for _, value in self.rows(isolation)]


def plant_gaps(client, topic):
    """Fills an `ERASABLE` topic. In a batch's pattern, `x` is a record with the canary and `o` one without.

    The erasure takes the log's first batch, parts of batches, whole segments, a segment's last batch, and all
    data of transactions. It leaves empty batches as the last of their producers, and of the log.
    """
    planted, transactional = Gapped(topic), Transactional(client)
    assert transactional.init() == 0

    def write(pattern, padding=0, commit=None, **fields):
        texts = (CANARY if each == "x" else b"kept" for each in pattern)
        values = [b"%s %d %s" % (text, planted.end + at, b"." * padding) for at, text in enumerate(texts)]
        keys = [b"%d" % (planted.end + at) for at in range(len(values))]
        built = batch(*values, keys=keys, **fields)
        if (header := parse_header(built)).codec == SNAPPY:  # librdkafka writes it without a frame.
            built = bytes(assemble_batch(header, bytes(snappy.compress_raw(batch_body(built, 0, header)))))
        request = produce_request(topic, built)
        request.transactional_id = None if commit is None else transactional.name
        assert worst(settled(client, 11, request)) == 0
        kept = [each for each in enumerate(values, planted.end) if CANARY not in each[1]]
        planted.all += kept
        planted.committed += kept if commit is not False else []
        planted.end += len(values)

    def transaction(pattern, commit, codec):
        key = topic, transactional.id, transactional.epoch
        fields = {"producer_id": key[1], "producer_epoch": key[2], "transactional": True, "codec": codec}
        assert transactional.add(topic) == 0
        write(pattern, commit=commit, base_sequence=transactional.sequences[key], **fields)
        transactional.sequences[key] += len(pattern)
        assert transactional.end(commit) == 0
        planted.end += 1
        until(lambda: client.list_offset(topic, -1).offset == planted.end)

    write("xx")
    for codec in CODECS:
        for pattern in ("xoxox", "xx", "o"):
            write(pattern, codec=codec)
        for pattern, commit in ("x", False), ("ox", True), ("xo", False), ("xx", True), ("o", True):
            transaction(pattern, commit, codec)
        producer_id, epoch = client.producer_id()
        for sequence, pattern in (0, "ox"), (2, "xx"):
            write(pattern, codec=codec, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
    for pattern in "xxxo":
        write(pattern, padding=SEGMENT_BYTES - 500)
    transaction("xx", False, 0)
    for pattern in ("o", "xx"):
        write(pattern)
    return planted
