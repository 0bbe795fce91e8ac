"""What opening every produced batch adds to the broker's processor time, for each codec.

Processor time only, which holds on a busy machine: that of the broker for a request, from /proc, and that of
the checks alone, in this process, with the broker's own functions. What inflating needs is not counted.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Callable

from benches.harness import measures
from benches.harness.brokers import Rivven
from benches.harness.report import Report
from benches.harness.wire import error_codes, request_of
from rivven.config.topic_settings import TopicConfig
from rivven.records.batch import HEADER_BYTES, Record, build_batch, parse_header
from rivven.records.compression import CODECS, NONE, inflate_into
from rivven.records.record_checks import has_native_checks
from rivven.records.validation import INLINE_INFLATED_MAX, check_inline, rules_for

RECORD_BYTES = 1024
REQUESTS = 500
ROUNDS = 5
CASES = {
    "1 record": (NONE, 1),
    "64 records": (NONE, 64),
    **{f"64 records, {name}": (codec, 64) for name, codec in CODECS.items() if codec != NONE},
}


def measure(report: Report, rivven: Rivven) -> None:
    """Add a row for each case."""
    if not has_native_checks():
        report.note("record checks: rivven/records/native.c was not compiled")
    for number, (case, (codec, records)) in enumerate(CASES.items()):
        topic = f"checks-{number}"
        rivven.make_topic(topic, 1, {"flush.messages": "1000000", "segment.bytes": "1000000000"})
        batch = _batch(codec, records)
        whole = _broker_seconds(rivven, topic, batch)
        added = _check_seconds(batch)
        share = 100 * added / (whole - added)
        report.add("record checks", rivven.name, f"{case} of 1 KiB", whole * 1e6, "us processor time")
        report.add("record checks", rivven.name, f"{case} of 1 KiB, checks", share, "% more")


def _batch(codec: int, records: int) -> bytes:
    """Records as applications log them: text that compresses to about a third."""
    now = int(time.time() * 1000)
    made = []
    for number in range(records):
        fields = {"id": number, "user": f"user-{number * 7919 % 1000}", "path": f"/orders/{number * 104729}"}
        text = json.dumps(fields | {"token": f"{number * 2654435761 % 2**64:x}" * 20}).encode()
        made.append(Record(number, now, b"key-%d" % number, text.ljust(RECORD_BYTES, b" ")[:RECORD_BYTES]))
    return bytes(build_batch(made, codec=codec))


def _broker_seconds(rivven: Rivven, topic: str, batch: bytes) -> float:
    """Processor time of the whole broker for one request, the median of some rounds."""
    request = request_of(topic, 1, batch)
    taken = []
    with measures.wire(rivven.connection("plaintext")) as client:
        for _ in range(ROUNDS + 1):  # the first warms up
            before = measures.processor_seconds(rivven.pid)
            for _ in range(REQUESTS):
                answer = client.call(request)
            taken.append((measures.processor_seconds(rivven.pid) - before) / REQUESTS)
            if error_codes(answer, topic, 1) != {0}:
                raise RuntimeError("produce was refused")
    return statistics.median(taken[1:])


def _check_seconds(batch: bytes) -> float:
    """Of what is done for the records of one batch, without inflating them."""
    view, config, now_ms = memoryview(bytearray(batch)), TopicConfig(), int(time.time() * 1000)
    header, room = parse_header(view), memoryview(bytearray(INLINE_INFLATED_MAX))

    def checks() -> None:
        rules = rules_for(config, None, now_ms)
        if check_inline(view, header, rules, room) is None:
            raise RuntimeError("it is not opened on the loop")

    codec, payload = header.codec, view[HEADER_BYTES:]
    inflating = 0.0 if codec == NONE else _seconds(lambda: inflate_into(codec, payload, room))
    return _seconds(checks) - inflating


def _seconds(function: Callable[[], object]) -> float:
    best = float("inf")
    for _ in range(ROUNDS * 4):
        started = time.thread_time()
        for _ in range(REQUESTS // 10):
            function()
        best = min(best, (time.thread_time() - started) / (REQUESTS // 10))
    return best
