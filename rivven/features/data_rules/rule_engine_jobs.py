"""Calls the data rule engine with plain values, in the same way on the event loop and in a worker process."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

from msgspec import msgpack

from rivven.errors import ErrorCode, RivvenError
from rivven.records.batch import Record, build_batch
from rivven.rules.engine import COMPILED, RuleEngine
from rivven.rules.outcomes import NeedsWorker, OutOfTime, SchemasLacking
from rivven.rules.rule import RulePlan
from rivven.schemas.schema import InvalidSchema, MissingExtra, SchemaSource
from rivven.schemas.tagged_shape import shape_with_metadata
from rivven.workers.jobs import frame, length_prefix, unframe

LOOP_BYTES: Final = 32 << 10 if COMPILED else 4 << 10
"""The most bytes that the engine processes on the event loop, which takes about a millisecond."""

STEP_BYTES: Final = 8 << 20 if COMPILED else 1 << 20
"""The decompressed bytes after which a masked read ends, so that other principals soon get the worker."""

STEP_SECONDS: Final = 1.0
"""The CPU time after which a masked read ends. Some data masks a thousand times slower than usual."""

BATCH_SECONDS_MAX: Final = 15.0
"""A job's CPU time limit. A batch that takes longer than consumers' timeouts would block them for ever.

Limit (Data rules): processor time of the data rules for one batch, in seconds. Refusal: the batch is refused
on write, and withheld from masked readers.
"""

KEPT_BYTES_MAX: Final = 16 << 20
"""The size limit of one worker process's cache of data rule engines, counted by their encoded rules and
compiled schemas.
"""

_ENGINE_BYTES: Final = 16 << 10

Supply = tuple[int | bytes, int, bytes | None, tuple[Any, ...]]
"""A schema as it is passed to the data rule engine: the id or GUID that the engine asked for, the schema id,
the compiled schema or None, and the ids of its other versions and references (`Relatives`).
"""


class PlanRunner:
    """Runs one encoded `RulePlan`. Its arguments and results are plain values, which can pass between
    processes.
    """

    def __init__(self, plan: bytes) -> None:
        self._engine = RuleEngine(msgpack.decode(plan, type=RulePlan))
        self.size = _ENGINE_BYTES + len(plan)
        """An estimate of the engine's memory in bytes, for `KEPT_BYTES_MAX`."""

    def warm_up(self, work: str) -> None:
        """Imports modules and compiles patterns in advance, so that the first real call is fast."""
        for name in ("walk_avro", "walk_protobuf"):
            import_module(f"rivven.rules.{name}")
        self.run((), work, build_batch([Record(0, 0, None, b'{"a":"a@b.example"}', [])]), LOOP_BYTES)

    def run(
        self, supplies: Sequence[Supply], work: str, data: Any, work_max: int | None = None
    ) -> tuple[str, Any]:
        """Applies the data rules to `data`, and returns a status with a value: "done" with the result,
        "lacking" with the schema ids or GUIDs that the caller must supply, or "heavy" if the work exceeds
        `work_max` and belongs in a worker process.
        """
        try:
            for asked, schema_id, shape, relatives in supplies:
                self._engine.supply(asked, schema_id, None if shape is None else unframe(shape), relatives)
                self.size += len(shape or b"")
            return "done", self._run_engine(work, data, work_max)
        except SchemasLacking as lacking:
            return "lacking", list(lacking.ids)
        except NeedsWorker:
            return "heavy", None
        except OutOfTime:
            code = ErrorCode.MESSAGE_TOO_LARGE if work == "write" else ErrorCode.KAFKA_STORAGE_ERROR
            raise RivvenError(
                f"the rules need more than {BATCH_SECONDS_MAX:g} s for the batch", code
            ) from None
        except RivvenError:
            raise
        except Exception as error:  # noqa: BLE001 - its text may quote a record, and must reach no log
            raise _engine_error(error) from None
        finally:
            self._engine.forget_unknown()  # Unknown schemas may be registered before the next call.

    def _run_engine(self, work: str, data: Any, work_max: int | None) -> tuple[Any, ...]:
        if work.startswith("read"):
            late, mark = time.thread_time() + STEP_SECONDS, work.removeprefix("read")
            masked = self._engine.read([data], work_max, STEP_BYTES, lambda: time.thread_time() > late, mark)
            reasons = list(map(tuple, masked.reasons))
            return masked.batches, dict(masked.withheld), masked.complete, tuple(masked.counts), reasons
        if work == "scan":
            scanned = self._engine.scan([data])
            return scanned.records, _findings_as_tuples(scanned.findings), scanned.unread
        written = self._engine.write(data, work_max)
        refusals, warnings = list(map(tuple, written.refusals)), list(map(tuple, written.warnings))
        findings = _findings_as_tuples(written.findings)
        return written.batch, refusals, warnings, findings, dict(written.warned), tuple(written.counts)


def _findings_as_tuples(findings: dict[Any, int]) -> list[tuple[tuple[str, ...], int]]:
    return [(tuple(finding), count) for finding, count in findings.items()]


_runners: dict[int, PlanRunner] = {}
"""This worker process's cached data rule engines, by the number of their `RulePlan`. The least recently used
comes first.
"""


def apply_rules(number: int, plan: bytes, supplies: list[Supply], work: str, data: bytes) -> tuple[str, Any]:
    """The worker job: calls `PlanRunner.run` on a cached engine, under a CPU time limit."""
    known = _runners.pop(number, None)
    runner = known or PlanRunner(plan)
    with _time_limit() as rang:
        outcome = runner.run(supplies, work, data)
    if rang:  # The engine was interrupted, so its state is unknown and it is not cached.
        return outcome
    if supplies or known is None:
        kept = runner.size + sum(each.size for each in _runners.values())
        while kept > KEPT_BYTES_MAX and _runners:
            kept -= _runners.pop(next(iter(_runners))).size
    _runners[number] = runner
    return outcome


@contextmanager
def _time_limit() -> Iterator[list[bool]]:
    """Raises OutOfTime inside the block after every `BATCH_SECONDS_MAX` of CPU time."""
    rang: list[bool] = []

    def on_timeout(*_: object) -> None:
        rang.append(True)
        raise OutOfTime

    signal.signal(signal.SIGPROF, on_timeout)
    signal.setitimer(signal.ITIMER_PROF, BATCH_SECONDS_MAX, BATCH_SECONDS_MAX)
    try:
        yield rang
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


def _engine_error(error: Exception) -> RivvenError:
    """Wraps an unexpected error with its type and location, but not its text, which may quote a record."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    location = "" if trace is None else f" in {trace.tb_frame.f_code.co_name}, line {trace.tb_lineno}"
    return RivvenError(
        f"the data rule engine failed with {type(error).__name__}{location}", ErrorCode.KAFKA_STORAGE_ERROR
    )


def schema_shape(source: tuple[Any, ...], metadata: str = "") -> bytes:
    """The worker job that compiles a schema and its metadata into the encoded form (shape) that the data rule
    engine reads.
    """
    try:
        shape = shape_with_metadata(SchemaSource(*source), metadata)
    except (InvalidSchema, MissingExtra) as error:
        raise RivvenError(f"a schema cannot be used: {error}", ErrorCode.KAFKA_STORAGE_ERROR) from None
    return frame((shape.type, shape.table, tuple(map(tuple, shape.tagged)), *shape[3:]))[length_prefix.size :]
