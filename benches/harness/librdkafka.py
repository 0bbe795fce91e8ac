"""Producers and consumers at full speed that leave the processor to the broker when it needs it."""

from __future__ import annotations

import ctypes
import functools
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

from rivven_cli.bench.librdkafka_batches import BatchProducer, library, read

CLIENT_NICENESS = 10
BATCH_RECORDS = 1000  # records handed over in one call
QUEUE_KBYTES = 262_144  # what the client may hold in memory; the same for every broker
_P = ctypes.c_void_p
_lib = library(
    {
        "init_transactions": (_P, [_P, ctypes.c_int]),
        "begin_transaction": (_P, [_P]),
        "commit_transaction": (_P, [_P, ctypes.c_int]),
        "error_string": (ctypes.c_char_p, [_P]),
    }
)


def yielding[**P, R](measure: Callable[P, R]) -> Callable[P, R]:
    """Run on a thread of low priority, which the C library's own threads inherit.

    A client at full speed and its broker share two cores here. Without this the broker's latency is the
    scheduler's: its loop waits in the run queue while the client prepares ever more records. The same for
    every broker.
    """

    @functools.wraps(measure)
    def run(*args: P.args, **kwargs: P.kwargs) -> R:
        def niced() -> R:
            if sys.platform == "linux":
                os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), CLIENT_NICENESS)
            return measure(*args, **kwargs)

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(niced).result()

    return run


@yielding
def produce_for(
    conf: Mapping[str, object], topic: str, *, partitions: int, record_bytes: int, seconds: float
) -> tuple[int, float]:
    """Produce equal records round robin for `seconds`; returns (records, seconds until all are answered)."""
    settings = {"queue.buffering.max.kbytes": QUEUE_KBYTES, **conf}
    with BatchProducer(settings, topic, partitions, [b"x" * record_bytes] * BATCH_RECORDS) as producer:
        started = time.perf_counter()
        producer.write_for(seconds)
        producer.flush()
        return producer.sent, time.perf_counter() - started


def _check(error: int | None) -> None:
    if error:
        raise RuntimeError(_lib.rd_kafka_error_string(error).decode())


@yielding
def produce_in_rounds(
    conf: Mapping[str, object],
    topic: str,
    *,
    partitions: int,
    record_bytes: int,
    seconds: float,
    records: int,
    round_seconds: float,
) -> tuple[int, float]:
    """Like `produce_for`. A round hands over `records` once, and again until `round_seconds` have passed.

    It ends with a flush, and is a transaction if `conf` has a transactional id.
    """
    transactional = "transactional.id" in conf

    def one_round(length: float) -> None:
        if transactional:
            _check(_lib.rd_kafka_begin_transaction(producer.handle))
        producer.write(records)
        producer.write_for(length)
        producer.flush()  # Without delivery reports, the commit's own flush would look only every 10 ms.
        if transactional:
            _check(_lib.rd_kafka_commit_transaction(producer.handle, -1))

    with BatchProducer(conf, topic, partitions, [b"x" * record_bytes] * records) as producer:
        if transactional:
            _check(_lib.rd_kafka_init_transactions(producer.handle, 60_000))
        one_round(0)  # It waits for connections and the producer id.
        started = time.perf_counter()
        while (elapsed := time.perf_counter() - started) < seconds:
            one_round(round_seconds)
        return producer.sent - records, elapsed


@yielding
def consume_all(
    conf: Mapping[str, object], topic: str, *, partitions: int, records: int
) -> tuple[int, float]:
    """Fetch up to `records` from the beginning; returns (records, seconds from the first to the last)."""
    got, rate = read(conf, topic, [0] * partitions, records)
    return got, got / rate
