"""Runs inside the broker, and tells the test all that the broker stores.

It asks every state machine for the snapshot from which a restart would rebuild it. So a new kind of metadata,
of group state or of state machine appears by itself. Beside these it lists the offsets of each partition, the
reports of sources, and the sessions of guests.
"""

from __future__ import annotations

import asyncio
import json
import re
from weakref import WeakSet

from rivven.app.broker import Broker
from rivven.cluster.metadata.topic_names import COORDINATOR_TOPICS
from rivven.machine.runner import Runner
from rivven.protocol.namespaces import realm_of
from rivven.telemetry.source_status import SourceBoard

GUEST = "-guest"
"""The end of the names of users whose sessions count as state. Those of the others come and go."""

_ID = re.compile(r"[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")
_PREFIX = re.compile(r"@[a-z0-9-]+/[a-z0-9-]+\.[0-9]+/")


def install(port):
    """Each connection to this port then gets a JSON list of facts: [place, kind, text]."""
    runners, boards, start = _instances_of(Runner), _instances_of(SourceBoard), Broker.start

    async def start_with_probe(broker):
        await start(broker)
        probe = _Probe(broker.services, runners, boards)
        broker.probe_server = await asyncio.start_server(probe.answer, "127.0.0.1", port)

    Broker.start = start_with_probe


def _instances_of(kind):
    found, initialize = WeakSet(), kind.__init__

    def remember(self, *arguments, **options):
        initialize(self, *arguments, **options)
        found.add(self)

    kind.__init__ = remember
    return found


class _Probe:
    def __init__(self, services, runners, boards):
        self._services, self._runners, self._boards = services, runners, boards
        self._of_runner = {}
        """The index of each runner's last snapshot, and its facts."""
        self._of_record = {}
        self._names = {}
        """The stored topic names behind the id of a topic or an erasure order."""

    def answer(self, _reader, writer):
        writer.write(json.dumps(list(self._facts())).encode())
        writer.close()

    def _facts(self):
        image = self._services.metadata.image
        self._names |= {key.hex: topic.name for key, topic in image.topics_by_id.items()}
        for runner in self._runners:
            index, events = runner.snapshot()
            if self._of_runner.get(runner, (None,))[0] != index:
                facts = [fact for event in events for fact in self._facts_of(runner.committed, event)]
                self._of_runner[runner] = index, facts
            yield from self._of_runner[runner][1]
        for partition in self._services.replicas:
            topic = image.topics_by_id.get(partition.topic_id)
            offsets = partition.log_start_offset, partition.log_end_offset
            # The coordinators' snapshots stand for their topics.
            if topic and any(offsets) and topic.name not in COORDINATOR_TOPICS:
                yield realm_of(topic.name), "records", f"{topic.name} {partition.index} {offsets}"
        for board in self._boards:
            for key, (report, _time) in board._reports.items():
                yield key.realm, "source", f"{key.name} {report}"
        for session in self._services.sessions.all():
            if session.subject and session.subject.principal.name.endswith(GUEST) and not session.closing:
                yield session.subject.principal.realm, "session", f"{session.subject.principal} {session.id}"

    def _facts_of(self, machine, event):
        record = machine.encode(event)
        key = bytes(record.key or b""), bytes(record.value or b"")
        if key not in self._of_record:
            if key[1][1:].startswith(b'{"kind":'):
                self._of_record[key] = list(self._metadata_facts(json.loads(key[1][1:])))
            else:
                text = repr(key)
                self._of_record[key] = [(_place_in(text), type(event).__name__, text)]
        return self._of_record[key]

    def _metadata_facts(self, document):
        place = document["realm"] if document["kind"] == "in-realm" else None
        document = document if place is None else document["event"]
        kind = document["kind"]
        if kind == "namespace":
            place = document["name"].partition("/")[0]
        if kind == "token":
            document.pop("used", None)
            place = document.get("namespace", [place])[0]  # The tenant stores it, but it acts only there.
        # One record holds many ACLs.
        lists = [value for value in document.values() if isinstance(value, list)]
        for part in lists[0] if kind == "acls" else [document]:
            text = json.dumps(part)
            ids = [found.replace("-", "") for found in _ID.findall(text)]
            names = " ".join(self._names[each] for each in ids if each in self._names)
            if kind == "erasure-order":
                self._names |= {each: names for each in ids if each not in self._names}
            text = f"{text} {names}"
            yield _place_in(text) if place is None else place, kind, text


def _place_in(text):
    found = _PREFIX.search(text)
    return realm_of(found[0]) if found else ""
