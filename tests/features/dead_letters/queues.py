"""Share groups with dead letters, over the raw wire. A group is named like its topic."""

import json

from rivven.protocol import messages as m
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.client import now_ms, read_all
from tests.conformance.sharing import REJECT, TAKES_LETTERS, Sharer, send_dead_letters
from tests.conformance.transactional import settled, worst
from tests.shipped.waiting import until


def queue(client, *values, copy="true", target=TAKES_LETTERS, **source):
    """A topic with one batch. Its dead-letter topic has the settings `target`, or with None is missing."""
    name = client.create_topic(**source)
    if target is not None:
        client.create_topic(f"dlq.{name}", **target)
    assert send_dead_letters(client, name, f"dlq.{name}", copy) == 0
    client.produced(name, *values)
    return name


def put(wire, name, *jobs, codec=0):
    """A job is a value and its time, or None."""
    records = [
        Record(at, now_ms(), None, value, [] if due is None else [(NOT_BEFORE_HEADER, str(due).encode())])
        for at, (value, due) in enumerate(jobs)
    ]
    assert wire.produce(name, bytes(build_batch(records, codec=codec))).error_code == 0


def reject_all(client, name):
    member = Sharer(client, name)
    assert member.acknowledge((0, len(member.wait(max_records=2000)) - 1, REJECT)) == 0
    return member


def letters(client, name):
    """Each letter's value, and its headers by the last word of their names."""
    return [
        {"value": record.value} | {key.split(".")[-1]: text.decode() for key, text in record.headers}
        for record in read_all(client.fetch(f"dlq.{name}", 0).records)
    ]


def copies(member, client=None):
    """The value of each letter, or why it has none, once the group has finished all records."""
    until(lambda: member.progress(client)[1] == 0)
    return [
        each.get("omitted", each["value"]) for each in letters(client or member.client, member.names.group)
    ]


def commit(client, name, metadata, group=None):
    kind = m.OffsetCommitRequest
    part = kind.OffsetCommitRequestPartition(committed_metadata=metadata)
    topic = kind.OffsetCommitRequestTopic(name=name, partitions=[part])
    request = kind(group_id=group or name, generation_id_or_member_epoch=-1, topics=[topic])
    return worst(settled(client, 9, request))


def note(client, name, verdict, *offsets, worker="a", group=None, **fields):
    notes = [{"offset": at, "delivery": 1, "verdict": verdict} | fields for at in offsets or [0]]
    return commit(
        client, name, "rivven-notes/1 " + json.dumps({"worker": worker * 64, "notes": notes}), group
    )
