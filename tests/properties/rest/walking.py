"""Readers follow their cursors while a topic changes. Each gets every committed record once, or a 410.

The model notes what was written. Before a trim, a deletion and the end, librdkafka confirms it.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import Counter
from dataclasses import dataclass, field
from itertools import count
from zlib import crc32

from rivven.protocol import messages as m
from rivven.records.batch import Record, build_batch
from rivven.records.compression import CODECS
from tests.conformance.client import fresh, now_ms, produce_request
from tests.conformance.transactional import Transactional, settled, worst
from tests.generated.driver import Scenario, step
from tests.properties.rest import bodies
from tests.properties.rest.answers import assert_refused, consumed
from tests.shipped.records_http import Read, records_of

PAGES_MAX = 50
"""A reader with a high limit that needs more is stuck."""

WRONG_PARAMETERS = {
    "from": ["", "soon", "2027-13-01T00:00:00Z", "9" * 30, b"\xff"],
    "cursor": ["", "!", "AAAA", "é", "A" * 5000],
    "partition": ["", "-1", "99", "one", "9" * 30],
    "offset": ["", "-1", "1.5", "9" * 30],
    "limit": ["", "0", "-1", "²", "9" * 5000],
    "wait": ["-1", "9", "nan", "inf", "soon"],
    "limt": ["1"],
}
EXPECTED = {"a trim gave 410", "a new topic gave 410", "an added partition was read", "a page was full"}


@dataclass
class Log:
    """A partition. `records` has those of open transactions and the trimmed ones, but no aborted ones."""

    records: list[Read] = field(default_factory=list)
    start: int = 0


@dataclass
class Transaction:
    producer: Transactional
    written: list[Read] = field(default_factory=list)
    sequences: Counter = field(default_factory=Counter)


@dataclass
class Reader:
    name: str
    logs: list[Log]
    """Those of the topic that it has begun with."""
    positions: dict[int, int]
    """The offset after its last record. Its cursor may be further, behind markers and aborted records."""
    query: dict
    only: int | None = None


class Walking(Scenario):
    def __init__(self, broker, kafka, http):
        super().__init__()
        self.broker, self.kafka, self.http = broker, kafka, http
        self.topic, self.readers, self.transactions = fresh(), [], []
        self.happened = set()
        self._numbers = count()
        # Later than all markers, so that a search by time finds only records.
        self._times = count(now_ms() + 1_800_000)
        self._create(2)

    def lacking(self):
        return super().lacking() | (EXPECTED - self.happened)

    def _create(self, partitions):
        self.kafka.create_topic(self.topic, partitions)
        self.logs = [Log() for _ in range(partitions)]
        self._first_partitions = partitions

    def _stable_end(self, partition):
        entry = self.kafka.fetch(
            self.topic, self.logs[partition].start, partition=partition, isolation_level=1
        )
        assert entry.error_code == 0
        return entry.last_stable_offset

    def _committed(self, partition, start):
        """The records from `start` up to the first open transaction."""
        undecided = [each for transaction in self.transactions for each in transaction.written]
        end = min((each.offset for each in undecided if each.partition == partition), default=float("inf"))
        return [each for each in self.logs[partition].records if start <= each.offset < end]

    def _retained(self):
        return [each for index, log in enumerate(self.logs) for each in self._committed(index, log.start)]

    def _confirm_model(self):
        assert consumed(self.broker, self.topic, len(self.logs)) == self._retained()

    # -- the topic changes -----------------------------------------------------------------------------------

    def _any_content(self):
        return self.pick([None, bodies.any_bytes(self.random), bodies.any_text(self.random).encode()])

    def _write(self, transaction=None):
        partition, options = self.random.randrange(len(self.logs)), {"codec": self.pick(CODECS.values())}
        records = [
            Record(
                index,
                next(self._times),
                self._any_content(),
                self._any_content(),
                [("h", self._any_content())],
            )
            for index in range(self.pick([1, 2, 9]))
        ]
        if transaction:
            producer = transaction.producer
            options |= {"transactional": True, "producer_id": producer.id, "producer_epoch": producer.epoch}
            options["base_sequence"] = transaction.sequences[partition]
            transaction.sequences[partition] += len(records)
        request = produce_request(self.topic, bytes(build_batch(records, **options)), partition=partition)
        request.transactional_id = transaction and transaction.producer.name
        entry = settled(self.kafka, 12, request).responses[0].partition_responses[0]
        assert entry.error_code == 0, entry
        self.note(f"{len(records)} at {partition}:{entry.base_offset}")
        written = [
            Read(
                partition, entry.base_offset + each.offset, each.timestamp, each.key, each.value, each.headers
            )
            for each in records
        ]
        self.logs[partition].records += written
        return written

    @step(6)
    def write(self):
        self._write()

    @step(5)
    def write_in_transaction(self):
        if self.transactions and self.chance(0.8):
            transaction = self.pick(self.transactions)
        else:
            self.transactions.append(transaction := Transaction(Transactional(self.kafka, protocol=2)))
            assert transaction.producer.init() == 0
        transaction.written += self._write(transaction)

    def _end(self, transaction, commit):
        self.note(f"{'commits' if commit else 'aborts'} {[each[:2] for each in transaction.written]}")
        assert transaction.producer.end(commit) == 0
        transaction.producer.wait_for("CompleteCommit" if commit else "CompleteAbort")
        self.transactions.remove(transaction)
        for record in () if commit else transaction.written:
            self.logs[record.partition].records.remove(record)

    @step(1.5)
    def commit(self):
        self._end(self.pick(self.transactions), commit=True)

    @step(1.5)
    def abort(self):
        self._end(self.pick(self.transactions), commit=False)

    @step(0.7)
    def trim(self):
        record = self.pick(self._retained())
        self._confirm_model()
        start = self.logs[record.partition].start = record.offset + self.pick([0, 1])
        self.note(f"before {record.partition}:{start}")
        kind = m.DeleteRecordsRequest
        partitions = [kind.DeleteRecordsPartition(partition_index=record.partition, offset=start)]
        topics = [kind.DeleteRecordsTopic(name=self.topic, partitions=partitions)]
        assert worst(settled(self.kafka, 2, kind(topics=topics, timeout_ms=60_000))) == 0

    @step(0.7)
    def add_partition(self):
        self.require(len(self.logs) < 5)
        self.logs.append(Log())
        kind = m.CreatePartitionsRequest
        topics = [kind.CreatePartitionsTopic(name=self.topic, count=len(self.logs), assignments=None)]
        assert worst(settled(self.kafka, 3, kind(topics=topics, timeout_ms=60_000))) == 0

    @step(0.3)
    def create_anew(self):
        self.require(self.readers)
        self._end_transactions()
        self._confirm_model()
        assert self.kafka.delete_topic(self.topic) == 0
        self._create(self.pick([1, 2, 3]))

    def _end_transactions(self):
        for transaction in list(self.transactions):
            self._end(transaction, self.chance(0.5))

    # -- readers ---------------------------------------------------------------------------------------------

    def _begin(self, query, positions):
        if "partition" not in query and self.chance(0.2):
            query["partition"] = self.pick(positions)
        self.readers.append(
            Reader(f"reader {next(self._numbers)}", self.logs, positions, query, query.get("partition"))
        )
        self._turn_page(self.readers[-1], self.pick([1, 3]))

    @step(1.5)
    def begin_at_the_start(self):
        self._begin({"from": "earliest"}, {index: log.start for index, log in enumerate(self.logs)})

    @step()
    def begin_at_the_end(self):
        self._begin({"from": "latest"}, {index: self._stable_end(index) for index in range(len(self.logs))})

    @step()
    def begin_at_a_time(self):
        time = self.pick(self._retained()).timestamp
        positions = {index: self._stable_end(index) for index in range(len(self.logs))}
        for record in reversed(self._retained()):
            if record.timestamp >= time:
                positions[record.partition] = record.offset
        self._begin({"from": time}, positions)

    @step()
    def begin_at_an_offset(self):
        partition, offset = self.pick(self._retained())[:2]
        self._begin({"partition": partition, "offset": offset}, {partition: offset})

    @step(12)
    def turn_page(self):
        self._turn_page(self.pick(self.readers), self.pick([1, 1, 2, 3, 7, 100]))

    def _partitions_of(self, reader):
        return range(len(reader.logs)) if reader.only is None else [reader.only]

    def _due(self, reader):
        return {at: self._committed(at, reader.positions.get(at, 0)) for at in self._partitions_of(reader)}

    def _turn_page(self, reader, limit):
        self.note(f"{reader.name} at {reader.positions} asks {reader.query} for {limit}")
        answer = self.http.get(self.topic, reader.query | {"limit": limit})
        if answer.status == 410 or reader.logs is not self.logs:
            self._expect_gone(reader, answer)
            return
        records, due = records_of(answer), self._due(reader)
        assert len(records) <= limit
        for record in records:
            assert due.get(record.partition, [])[:1] == [record]
            del due[record.partition][0]
            reader.positions[record.partition] = record.offset + 1
            if record.partition >= self._first_partitions:
                self.happened.add("an added partition was read")
        if len(records) == limit:
            self.happened.add("a page was full")
        reader.query = {"cursor": answer.json["cursor"]}

    def _expect_gone(self, reader, answer):
        assert_refused(answer)
        assert answer.status == 410
        self.readers.remove(reader)
        if reader.logs is self.logs:
            assert any(
                reader.positions.get(at, 0) < self.logs[at].start for at in self._partitions_of(reader)
            )
        self.happened.add("a trim gave 410" if reader.logs is self.logs else "a new topic gave 410")

    @step(2)
    def catch_up(self):
        self._catch_up(self.pick(self.readers))

    def _catch_up(self, reader):
        for _ in range(PAGES_MAX):
            self._turn_page(reader, 100)
            if reader not in self.readers or not any(self._due(reader).values()):
                return
        raise AssertionError(f"{reader.name} never gets {self._due(reader)}")

    @step(3)
    def send_wrong_parameter(self):
        name = self.pick(WRONG_PARAMETERS)
        starts = {"from": {}, "cursor": {}, "offset": {"partition": 0}}
        query = starts.get(name, {"from": "earliest"}) | {name: self.pick(WRONG_PARAMETERS[name])}
        self.note(str(query)[:200])
        assert_refused(self.http.get(self.topic, query), name)

    @step(4)
    def send_mangled_cursor(self):
        """One that is still valid is another position, and gives only what any reader can get."""
        cursor = self.pick(self.readers).query["cursor"].encode()
        if self.chance(0.3):
            cursor = bodies.mangled(self.random, cursor)
        else:  # With a fitting checksum, it gets further.
            content = bytearray(urlsafe_b64decode(cursor + b"==")[:-4])
            content[self.random.randrange(len(content))] = self.pick([0, 1, 9, 0x7F, 0xFF])
            content += self.pick([b"", b"", b"", bytes(12), bytes(5)])
            cursor = urlsafe_b64encode(content + crc32(content).to_bytes(4)).rstrip(b"=")
        self.note(repr(cursor))
        answer = self.http.get(self.topic, {"cursor": cursor})
        if answer.status == 200:
            retained = self._retained()
            assert [record for record in records_of(answer) if record not in retained] == []
        else:
            assert_refused(answer, "cursor" if answer.status == 422 else "")

    def check(self):
        """Each page is checked as it comes."""

    def finish(self):
        self._end_transactions()
        self._confirm_model()
        for reader in list(self.readers):
            self._catch_up(reader)
