"""A client posts good and bad requests. The topic holds what had a 200, byte for byte, and nothing else."""

from urllib.parse import quote
from zlib import crc32

from kafka.partitioner.default import murmur2

from tests.conformance.client import now_ms
from tests.generated.driver import Scenario, step
from tests.properties.rest import bodies
from tests.properties.rest.answers import assert_refused, consumed
from tests.properties.rest.bodies import KINDS, PARTITIONS, Meant
from tests.shipped.records_http import media_type

HASHES = {"": lambda key: murmur2(key) & 0x7FFF_FFFF, "partitioner=crc32": crc32}
"""By the query that chooses it."""

WRONG_TYPES = (
    None,
    "",
    "application/json",
    "text/plain",
    media_type("avro"),
    "application/vnd.kafka.v2+json",
    ";",
)
WRONG_ENVELOPES = (b"{}", b'{"records":null}', b'{"records":{}}', b'{"records":[7]}', b'{"records":[[]]}')
TOO_DEEP = b"[" * 50_000 + b"]" * 50_000
UNREADABLE_VALUES = (TOO_DEEP, b'"\\ud800"', b'"\xed\xa0\x80"', b"NaN", b"01", b'"\n"')


class Posting(Scenario):
    def __init__(self, broker, kafka, http):
        super().__init__()
        self.broker, self.kafka, self.http = broker, kafka, http
        self.topic = kafka.create_topic(None, PARTITIONS, max_message_bytes=str(bodies.BATCH_BYTES_MAX))
        self.stored = [[] for _ in range(PARTITIONS)]

    def _post(self, path, body, content_type):
        self.note(f"{path} as {content_type!r}: {body[:1500]!r}")
        return self.http.ask("POST", f"/topics/{self.topic}{path}", body, content_type)

    def _any_body(self, kind):
        return bodies.body_of(self.random, bodies.any_records(self.random, kind, now_ms()))

    def _expect(self, answer, records, query=""):
        assert answer.status == 200, answer.text
        keyless = set()
        for record, place in zip(records, answer.json["offsets"], strict=True):
            partition = place["partition"]
            if record.partition is not None:
                assert partition == record.partition
            elif record.key is not None:
                assert partition == HASHES[query](record.key) % PARTITIONS, record.key
            else:
                keyless.add(partition)
            assert (place["offset"], place["error_code"]) == (len(self.stored[partition]), None)
            self.stored[partition].append(record)
        assert len(keyless) <= 1

    @step(4)
    def post_batch(self):
        kind, query = self.pick(KINDS), self.pick(HASHES)
        body = self._any_body(kind)
        content_type = self.pick([str, str.upper, "{}; charset=utf-8".format])(media_type(kind))
        self._expect(self._post(f"?{query}", body, content_type), bodies.meaning(body, kind), query)

    @step(2)
    def post_value(self):
        value, query = bodies.any_bytes(self.random), self.pick(HASHES)
        key = self.pick([None, bodies.any_text(self.random).encode()])
        parts = [query, "" if key is None else f"key={quote(key, safe='')}"]
        content_type = self.pick(WRONG_TYPES)
        answer = self._post(f"/records?{'&'.join(filter(None, parts))}", value, content_type)
        if content_type == media_type("avro"):
            assert_refused(answer, "batch")
        else:
            self._expect(answer, [Meant(key, value, [])], query)

    @step(5)
    def post_wrong_field(self):
        kind = self.pick(KINDS)
        records = bodies.any_records(self.random, kind, now_ms())
        index, (name, value) = self.random.randrange(len(records)), self.pick(bodies.faults(kind))
        records[index][name] = value
        self.note(f"records[{index}].{name} is {str(value)[:40]}")
        answer = self._post("", bodies.body_of(self.random, records), media_type(kind))
        assert_refused(answer, f"records[{index}]")
        if answer.status != 413:  # The size of a record is that of all its fields.
            assert_refused(answer, name)

    @step()
    def post_wrong_envelope(self):
        assert_refused(self._post("", self.pick(WRONG_ENVELOPES), media_type(self.pick(KINDS))), "records")

    @step()
    def post_unreadable_value(self):
        body = b'{"records":[{"value":null},{"value":%b}]}' % self.pick(UNREADABLE_VALUES)
        # Whether the parser or the check of the record meets that depth depends on the version of Python.
        assert_refused(self._post("", body, media_type("json")), "nested" if TOO_DEEP in body else "body")

    @step()
    def post_wrong_type(self):
        answer = self._post("", self._any_body("json"), self.pick(WRONG_TYPES))
        assert_refused(answer, "/records")
        assert answer.status == 415

    @step()
    def post_wrong_query(self):
        query = self.pick(["partitioner=md5", "partitioner=", "partitioner=%ff", "partitoner=crc32"])
        path, content_type = self.pick([("", media_type("json")), ("/records", "application/json")])
        answer = self._post(f"{path}?{query}", self._any_body("json"), content_type)
        assert_refused(answer, query.partition("=")[0])

    @step(6)
    def post_mangled_body(self):
        """Some of these are still valid, and then mean other records."""
        kind = self.pick(KINDS)
        body = bodies.mangled(self.random, self._any_body(kind))
        answer = self._post("", body, media_type(kind))
        if answer.status == 200:
            self._expect(answer, bodies.meaning(body, kind))
        else:
            assert_refused(answer)

    def check(self):
        for partition, records in enumerate(self.stored):
            end = self.kafka.fetch(self.topic, len(records), partition=partition)
            assert (end.error_code, end.high_watermark) == (0, len(records))

    def finish(self):
        expected = [record for records in self.stored for record in records]
        for read, meant in zip(consumed(self.broker, self.topic, PARTITIONS), expected, strict=True):
            assert (read.key, read.value, read.headers) == (meant.key, meant.value, meant.headers)
            assert meant.timestamp in (None, read.timestamp)
