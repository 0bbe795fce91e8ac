"""Runs a Wasm module of Redpanda's transform ABI on wasmtime, within budgets and without files or network.

Such a module (a guest) never returns: it asks for one batch after another. So each instance has its own
thread, which blocks inside `read_batch_header` until the caller supplies the next batch.
"""

from __future__ import annotations

import re
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Literal, NoReturn, Self

import wasmtime
from wasmtime import Caller, TrapCode

from rivven.text import visible
from rivven_connect import wasm_abi as abi
from rivven_connect.wasm_abi import GuestInput as Input
from rivven_connect.wasm_abi import Output

__all__ = ["Budgets", "Guest", "GuestError", "GuestFailed", "Input", "ModuleRefused", "Output"]

Reason = Literal["trap", "fuel", "memory", "output", "time", "exit", "record"]

START_FUEL = 200_000_000
STRIDE = 16
"""How many records share one refill of Wasm fuel while the records are cheap to process.

Refilling for each record would cost a call into Python.
"""
RUNS_MAX = 5
"""The most instance starts and batch runs in one `Guest.transform` call. Each has the full time budget."""
STACK_BYTES = 512 << 10
TABLES = 4
TABLE_ELEMENTS = 100_000
OBJECT_BYTES = 64
"""The minimum output budget charged for each record or header, since each becomes a Python object."""
LINE_CHARACTERS = 1000

_WASI = "wasi_snapshot_preview1"
_REGISTRY = "redpanda_schema_registry"
_PAGE = 1 << 16
_BAD_DESCRIPTOR, _INVALID = 8, 28  # WASI error numbers
_MOST_ENTRIES = 1024  # The most entries accepted in a list that a guest passes to WASI.
_NO_MEMORY = re.compile(rb"memory allocation of \d+ bytes failed|fatal error: out of memory")
"""The out-of-memory messages of Rust and Go. wasmtime does not tell the host when it refuses a growth."""


@dataclass(frozen=True)
class Budgets:
    """The resource limits of a transform's Wasm module.

    `fuel` is granted for each record, and again for each KiB of it. The other limits are the same for a whole
    batch as for a single record, so batching never lets a record exceed them.
    """

    fuel: int = 20_000_000
    memory_bytes: int = 64 << 20
    output_bytes: int = 32 << 20
    log_bytes: int = 64 << 10
    seconds: float = 10.0


class GuestError(Exception):
    """The base of a Wasm guest's errors. The message is one line, and contains no record data."""


class ModuleRefused(GuestError):
    """The module does not compile, has a forbidden import, or fails before it asks for records."""

    logs: Sequence[str] = ()


class GuestFailed(GuestError):
    """The Wasm module failed on a batch of records, which therefore yields no output.

    `index` is the position of the input record that it read last.
    """

    def __init__(self, reason: Reason, message: str, index: int | None = None) -> None:
        super().__init__(message)
        self.reason, self.index = reason, index


class Guest:
    """A transform's compiled Wasm module (the guest) and its running instance.

    Not thread-safe. Creating it may raise ModuleRefused.
    """

    def __init__(
        self,
        module: bytes,
        budgets: Budgets,
        input_topic: str,
        output_topics: Sequence[str],
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._budgets, self._topics = budgets, tuple(output_topics)
        self._environment = {**(environment or {}), "REDPANDA_INPUT_TOPIC": input_topic}
        self._environment |= {f"REDPANDA_OUTPUT_TOPIC_{n}": topic for n, topic in enumerate(output_topics)}
        self._code, self._printed = _Code(module), _Printed(budgets.log_bytes)
        self._instance: _Instance | None = None
        self._running_instance()

    def transform(self, records: Sequence[Input]) -> list[Output]:
        """Runs the guest on a batch, and blocks until it is done. Raises GuestFailed or ModuleRefused.

        The next call after a failure starts a new instance. A failure is final only for a single record: the
        caller must split a larger batch that fails.
        """
        if not records:
            return []
        is_new = not self._running_instance().records_seen
        try:
            return self._run(records)
        except GuestFailed as failed:
            if len(records) > 1 or (is_new and failed.reason != "fuel"):
                raise
            first = failed
        self._printed.take()  # The next attempt prints its own lines.
        try:
            return self._run_on_new_instance(records)
        except GuestFailed as failed:  # With its extra fuel, an endless loop may reach the time limit first.
            if (first.reason, failed.reason) == ("fuel", "time"):
                raise first from None
            raise

    def _run_on_new_instance(self, lone: Sequence[Input]) -> list[Output]:
        """Retries one record on a new instance of the Wasm module, because the old instance may have leaked
        memory or been due for garbage collection.

        The new one gets extra fuel for lazy initialisation. If it uses any, another run checks the record's
        own cost.
        """
        outputs = self._run(lone, START_FUEL)
        if self._running_instance().fuel_left() < START_FUEL:
            self._printed.take()
            self._run(lone)
        return outputs

    def _run(self, records: Sequence[Input], extra_fuel: int = 0) -> list[Output]:
        try:
            return self._outputs(self._running_instance().run(abi.input_batch(records), extra_fuel), records)
        except BaseException:
            self.close()
            raise

    def logs(self) -> list[str]:
        """Returns and clears the lines that the guest has printed since the last call."""
        return self._printed.take()

    def close(self) -> None:
        if self._instance is not None:
            self._instance.stop()
            self._instance = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _running_instance(self) -> _Instance:
        if self._instance is None:
            try:
                self._instance = _Instance(self._code, self._budgets, self._environment, self._printed)
            except GuestFailed as failure:
                refused = ModuleRefused(f"{failure}, before it asked for records")
                refused.logs = self.logs()
                raise refused from None
        return self._instance

    def _outputs(self, data: bytes, records: Sequence[Input]) -> list[Output]:
        try:
            return abi.outputs(data, records, self._topics, self._budgets.output_bytes // OBJECT_BYTES)
        except abi.BadOutput as bad:
            if bad.too_many:
                raise _output_limit_error(self._budgets, bad.source) from None
            if bad.topic is None:
                raise GuestFailed("record", "the module wrote a malformed record", bad.source) from None
            # The topic name may contain record data, so it goes to the guest's log and not into the error.
            self._printed.add(b"\nno output topic: %b\n" % bad.topic[:250])
            raise GuestFailed(
                "record", "the module wrote to a topic that is none of its outputs", bad.source
            ) from None


def _size(count: int) -> str:
    return f"{count >> 20} MiB" if count >= 1 << 20 else f"{count} bytes"


def _output_limit_error(budgets: Budgets, index: int | None) -> GuestFailed:
    return GuestFailed(
        "output", f"the module exceeded its output budget of {_size(budgets.output_bytes)}", index
    )


def _cause(error: Exception) -> str:
    """Returns the cause of a wasmtime error without its backtrace. It may quote names from the module."""
    lines = str(error).rpartition("Caused by:")[2].strip().splitlines() or [""]
    return visible(re.sub(r"^\s*(\d+: )?(wasm trap: )?", "", lines[-1])[:200])


class _Code:
    """The compiled code of a transform's Wasm module and its helper modules.

    It has a wasmtime engine of its own, because the epoch tick that ends a run interrupts a whole engine.
    """

    def __init__(self, module: bytes) -> None:
        config = wasmtime.Config()
        config.consume_fuel = config.epoch_interruption = True
        config.max_wasm_stack = STACK_BYTES
        config.parallel_compilation = False
        # These features would let a guest allocate memory or block outside its budgets.
        config.wasm_threads = config.wasm_memory64 = config.wasm_gc = config.wasm_exceptions = False
        config.gc_support = config.wasm_stack_switching = False
        self.engine = wasmtime.Engine(config)
        if not module.startswith(b"\0asm"):  # wasmtime would parse other input as WAT text.
            raise ModuleRefused("the module is not WebAssembly")
        try:
            self.guest = wasmtime.Module(self.engine, module)
        except wasmtime.WasmtimeError as error:
            raise ModuleRefused(f"the module cannot be compiled: {_cause(error)}") from None
        for wanted in self.guest.imports:
            is_function = isinstance(wanted.type, wasmtime.FuncType)
            if wanted.module not in (abi.NAME, _WASI, _REGISTRY) or not is_function:
                name = visible(f"{wanted.module}.{wanted.name}"[:200])
                raise ModuleRefused(f"the module imports {name}, which transforms may not use")
        exports = {export.name: export.type for export in self.guest.exports}
        for name, kind in (("memory", wasmtime.MemoryType), ("_start", wasmtime.FuncType)):
            if not isinstance(exports.get(name), kind):
                raise ModuleRefused(f"the module does not export {name}: build it as a program for WASI")
        self.forwarder = wasmtime.Module(self.engine, abi.FORWARDER)
        self.adapter = wasmtime.Module(self.engine, abi.ADAPTER)


class _Printed:
    """Buffers a guest's stdout and stderr. Output beyond the log budget is dropped."""

    def __init__(self, budget: int) -> None:
        self._budget, self._text, self._dropped = budget, bytearray(), 0

    def add(self, data: bytes | memoryview) -> None:
        kept = data[: self._budget - len(self._text)]
        self._text += kept
        self._dropped += len(data) - len(kept)

    def mentions_out_of_memory(self) -> bool:
        return _NO_MEMORY.search(self._text) is not None

    def take(self) -> list[str]:
        texts = self._text.decode(errors="backslashreplace").split("\n")
        lines = [visible(text[:LINE_CHARACTERS])[:LINE_CHARACTERS] for text in texts if text]
        if self._dropped:
            lines.append(f"{self._dropped} more bytes of logs exceeded the budget and were dropped")
        self._text, self._dropped = bytearray(), 0
        return lines


class _Unwind(Exception):
    """Raised in a host function to unwind the stack out of the guest's code."""


class _Instance:
    """One instance of a guest, used from its start until its first failure. Raises GuestFailed."""

    def __init__(self, code: _Code, budgets: Budgets, environment: dict[str, str], printed: _Printed) -> None:
        self._code, self._budgets, self._printed = code, budgets, printed
        self._batches: SimpleQueue[abi.InputBatch | None] = SimpleQueue()
        self._turns: SimpleQueue[GuestFailed | None] = SimpleQueue()
        self._stopped = threading.Event()
        self._failure: GuestFailed | None = None
        self._memory: wasmtime.Memory | None = None
        self._adapted, self._used_before = False, 0
        self.records_seen = self._largest_seen = 0
        self._refills: Iterator[int] = iter(())
        self._filled = self._cheap_fuel = 0
        self._cheap = True
        """Whether the records so far needed so little Wasm fuel that STRIDE of them fit into half of one
        record's budget."""
        self._store = store = wasmtime.Store(code.engine)
        store.set_fuel(START_FUEL)
        store.set_epoch_deadline(1)
        wasi = wasmtime.WasiConfig()  # It inherits nothing: no directory, stream, socket or variable.
        wasi.argv, wasi.env = ["transform"], list(environment.items())
        store.set_wasi(wasi)
        self._own = wasmtime.Memory(store, wasmtime.MemoryType(wasmtime.Limits(1, None)))
        self._forwarder = wasmtime.Instance(store, code.forwarder, [])
        self._set_memory_limit(budgets.memory_bytes)
        self._thread = threading.Thread(target=self._run_main, name="guest", daemon=True)
        self._thread.start()
        try:
            self._wait()
        except BaseException:
            self.stop()
            raise

    def run(self, batch: abi.InputBatch, extra_fuel: int) -> bytes:
        """Runs the guest on one batch. Returns the raw outputs that the Wasm adapter has collected."""

        def fuel_for(size: int) -> int:
            return min(self._budgets.fuel * (1 + size // 1024) + extra_fuel, 2**63 - 1)

        sizes, count = batch.sizes, len(batch.sizes)
        is_familiar = self.records_seen >= STRIDE and max(sizes) <= 2 * self._largest_seen
        stride = STRIDE if self._cheap and is_familiar else 1
        self._refills = (fuel_for(min(sizes[at : at + stride])) for at in range(0, count, stride))
        self._cheap_fuel = self._budgets.fuel * stride // (2 * STRIDE)
        self.records_seen += count
        self._largest_seen = max(self._largest_seen, *sizes)
        start = abi.STATE.size + len(batch.data)
        end = min(start + self._budgets.output_bytes, 2**32 - 1)
        if (pages := -(-end // _PAGE) - self._own.size(self._store)) > 0:
            self._set_memory_limit(
                -1
            )  # Lift the limit, which all memories share. The guest is blocked meanwhile.
            self._own.grow(self._store, pages)
            self._set_memory_limit(self._budgets.memory_bytes)
        own = self._view(self._own)
        abi.STATE.pack_into(own, 0, abi.STATE.size, start, 0, start, end, 0, stride)
        own[abi.STATE.size : start] = batch.data
        self._filled = fuel_for(max(sizes))  # The guest first allocates for the largest record.
        self._store.set_fuel(self._filled)
        self._batches.put(batch)
        self._wait()
        self._note_fuel_used()
        _, _, read, written, *_ = abi.STATE.unpack_from(own)
        if read < count:
            raise GuestFailed("record", f"the module asked for more after reading {read} of {count} records")
        return bytes(own[start:written])

    def fuel_left(self) -> int:
        return self._store.get_fuel()

    def _note_fuel_used(self) -> None:
        self._cheap = self._cheap and self._filled - self.fuel_left() <= self._cheap_fuel

    def stop(self) -> None:
        self._interrupt()
        self._store.close()

    def _interrupt(self) -> None:
        self._stopped.set()
        self._batches.put(None)
        self._code.engine.increment_epoch()
        self._thread.join()

    def _wait(self) -> None:
        """Blocks until the guest asks for the next batch. Raises GuestFailed if it fails or times out."""
        try:
            failure = self._turns.get(timeout=self._budgets.seconds)
        except Empty:
            self._interrupt()
            failure = GuestFailed(
                "time", f"the module exceeded its time budget of {self._budgets.seconds:g} s"
            )
        if failure is not None:
            _, _, read, _, _, overflowed, _ = abi.STATE.unpack_from(self._view(self._own))
            failure = _output_limit_error(self._budgets, None) if overflowed else failure
            failure.index = read - 1 if read else None
            raise failure

    def _set_memory_limit(self, memory_bytes: int) -> None:
        # The limits include the forwarder's table and the adapter's memory.
        self._store.set_limits(memory_bytes, TABLE_ELEMENTS, tables=TABLES + 1, memories=2)

    def _view(self, memory: wasmtime.Memory) -> memoryview:
        """Returns a view of a Wasm memory, valid only until the memory grows or the store is closed."""
        return memoryview(memory.get_buffer_ptr(self._store)).cast("B")

    # The methods below run on the guest's thread.

    def _run_main(self) -> None:
        failure = GuestFailed("exit", "the module has returned from its main function")
        try:
            exports = self._linker().instantiate(self._store, self._code.guest).exports(self._store)
            start, memory = exports["_start"], exports["memory"]
            assert isinstance(start, wasmtime.Func) and isinstance(memory, wasmtime.Memory)
            self._memory = memory
            start(self._store)
        except (wasmtime.Trap, wasmtime.WasmtimeError, _Unwind) as error:
            failure = self._failure or self._classify_trap(error)
        finally:
            self._turns.put(failure)

    def _linker(self) -> wasmtime.Linker:
        linker = wasmtime.Linker(self._code.engine)
        linker.allow_shadowing = True
        linker.define_wasi()
        linker.define_instance(self._store, abi.NAME, self._forwarder)
        i32 = wasmtime.ValType.i32()
        calls: list[tuple[str, str, int, Callable[..., int]]] = [
            (abi.NAME, "read_batch_header", 10, self._read_batch_header),
            (_WASI, "fd_write", 4, self._print),
            (_WASI, "poll_oneoff", 4, self._sleep),
        ]
        for module, name, arguments, call in calls:
            kind = wasmtime.FuncType([i32] * arguments, [i32])
            linker.define_func(module, name, kind, self._wrap_host_function(call), access_caller=True)
        linker.define_func(_WASI, "proc_exit", wasmtime.FuncType([i32], []), self._exit)
        for wanted in self._code.guest.imports:  # Some runtimes link the registry's client into every module.
            if wanted.module == _REGISTRY and wanted.name and isinstance(wanted.type, wasmtime.FuncType):
                is_check = wanted.name.startswith("check_abi_version_") and not wanted.type.results
                stub = (lambda *_: None) if is_check else self._call_registry
                linker.define_func(_REGISTRY, wanted.name, wanted.type, stub)
        return linker

    def _call_registry(self, *_: object) -> None:
        self._fail("trap", "called the schema registry, which transforms may not use")

    def _refuel(self) -> None:
        self._note_fuel_used()
        self._filled = next(self._refills)
        self._store.set_fuel(self._filled)

    def _wrap_host_function(self, call: Callable[..., int]) -> Callable[..., int]:
        """Wraps a host function, passing it the guest's memory and unsigned ints. A bad pointer traps."""

        def checked(caller: Caller, *numbers: int) -> int:
            memory = caller["memory"]  # A Wasm start section runs before the instance's exports exist.
            assert isinstance(memory, wasmtime.Memory)
            self._memory = memory
            if self._stopped.is_set():
                raise _Unwind
            try:
                return call(self._view(memory), *(number & 0xFFFFFFFF for number in numbers))
            except struct.error:
                self._fail("trap", "passed a pointer outside its memory")

        return checked

    def _fail(self, reason: Reason, what: str) -> NoReturn:
        self._failure = GuestFailed(reason, f"the module {what}")
        raise _Unwind

    def _classify_trap(self, error: Exception) -> GuestFailed:
        code = error.trap_code if isinstance(error, wasmtime.Trap) else None
        budget, cause = self._budgets.memory_bytes, _cause(error)
        used = 0 if self._memory is None else self._memory.data_len(self._store)
        if code == TrapCode.STACK_OVERFLOW:
            return GuestFailed("memory", f"the module exceeded its stack of {STACK_BYTES >> 10} KiB")
        if self._printed.mentions_out_of_memory() or cause.startswith("memory minimum size"):
            return GuestFailed("memory", f"the module exceeded its memory budget of {_size(budget)}")
        if used > max(budget * 3 // 4, self._used_before):  # Memory never shrinks, so require growth too.
            return GuestFailed(
                "memory", f"the module failed with {_size(used)} of its memory budget in use: {cause}"
            )
        if code == TrapCode.OUT_OF_FUEL:
            return GuestFailed("fuel", "the module ran out of fuel")
        if "memory count" in cause:
            return GuestFailed("memory", "the module has more than one memory")
        if "table count" in cause or cause.startswith("table minimum size"):
            return GuestFailed("memory", f"the module exceeded {TABLES} tables of {TABLE_ELEMENTS} elements")
        return GuestFailed("trap", f"the module {'failed' if code is None else 'trapped'}: {cause}")

    def _read_batch_header(self, memory: memoryview, *pointers: int) -> int:
        if not self._adapted:
            assert self._memory is not None
            table = self._forwarder.exports(self._store)["table"]
            refuel = wasmtime.Func(self._store, wasmtime.FuncType([], []), self._refuel)
            wasmtime.Instance(self._store, self._code.adapter, [table, self._own, self._memory, refuel])
            self._adapted = True
        self._used_before = len(memory)
        self._turns.put(None)
        if (batch := self._batches.get()) is None:
            raise _Unwind
        for layout, pointer, value in zip(abi.HEADER_FORMATS, pointers, batch.header, strict=True):
            struct.pack_into(layout, memory, pointer, value)
        return max(batch.sizes)

    def _print(self, memory: memoryview, descriptor: int, parts: int, count: int, result: int) -> int:
        if descriptor not in (1, 2):
            return _BAD_DESCRIPTOR
        written = 0
        for index in range(min(count, _MOST_ENTRIES)):
            at, size = struct.unpack_from("<II", memory, parts + 8 * index)
            if at + size > len(memory):
                raise struct.error
            self._printed.add(memory[at : at + size])
            written += size
        struct.pack_into("<I", memory, result, min(written, 2**31 - 1))
        return 0

    def _sleep(self, memory: memoryview, wishes: int, events: int, count: int, result: int) -> int:
        """Implements WASI's `poll_oneoff` for timers only, because some language runtimes sleep briefly."""
        if not 0 < count <= _MOST_ENTRIES:
            return _INVALID
        waits = [struct.unpack_from("<QB15xQ8xH", memory, wishes + 48 * index) for index in range(count)]
        mark, kind, nanoseconds, absolute = min(waits, key=lambda wait: (wait[1], wait[2]))
        if kind or absolute or nanoseconds >= self._budgets.seconds * 1e9:
            self._fail("time", f"tried to sleep beyond its time budget of {self._budgets.seconds:g} s")
        if self._stopped.wait(nanoseconds / 1e9):
            raise _Unwind
        struct.pack_into("<Q24x", memory, events, mark)
        struct.pack_into("<I", memory, result, 1)
        return 0

    def _exit(self, status: int) -> None:
        if self._printed.mentions_out_of_memory():
            self._fail("memory", f"exceeded its memory budget of {_size(self._budgets.memory_bytes)}")
        self._fail("exit", f"exited with status {status}")
