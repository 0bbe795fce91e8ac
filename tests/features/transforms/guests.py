"""Small modules of Redpanda's transform ABI, written in WAT. Each function returns a module's bytes.

A module with a `prefix` does its deed for the values that begin with it, and copies the other records.
"""

from __future__ import annotations

from wasmtime import wat2wasm

# The first KiB is scratch, the prefix lies at 1024, a text at 2048, and the record at 65536.
_MODULE = """(module
  (import "redpanda_transform" "check_abi_version_{abi}" (func $check))
  (import "redpanda_transform" "read_batch_header"
    (func $header (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
  (import "redpanda_transform" "read_next_record" (func $read (param i32 i32 i32 i32 i32) (result i32)))
  (import "redpanda_transform" "write_record" (func $write (param i32 i32) (result i32)))
  (import "redpanda_transform" "write_record_with_options"
    (func $write_to (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  {more}
  (memory (export "memory") 2)
  (data (i32.const 1024) "{prefix}")
  (data (i32.const 2048) "{text}")
  (data (i32.const 1000) "\\n")
  (global $at (mut i32) (i32.const 0))
  (global $size (mut i32) (i32.const 0))
  (global $value_size (mut i32) (i32.const 0))
  (func $length (result i32) (local $raw i32) (local $shift i32) (local $byte i32)
    (loop $more
      (local.set $byte (i32.load8_u (global.get $at)))
      (global.set $at (i32.add (global.get $at) (i32.const 1)))
      (local.set $raw
        (i32.or (local.get $raw) (i32.shl (i32.and (local.get $byte) (i32.const 127)) (local.get $shift))))
      (local.set $shift (i32.add (local.get $shift) (i32.const 7)))
      (br_if $more (i32.ge_u (local.get $byte) (i32.const 128))))
    (i32.shr_u (local.get $raw) (i32.const 1)))
  (func $matches (result i32) (local $n i32)
    (global.set $at (i32.const 65536))
    (global.set $at (i32.add (call $length) (global.get $at)))
    (global.set $value_size (call $length))
    (if (i32.lt_u (global.get $value_size) (i32.const {prefix_size})) (then (return (i32.const 0))))
    (loop $next
      (if (i32.eq (local.get $n) (i32.const {prefix_size})) (then (return (i32.const 1))))
      (if (i32.ne (i32.load8_u offset=1024 (local.get $n))
                  (i32.load8_u (i32.add (global.get $at) (local.get $n))))
        (then (return (i32.const 0))))
      (local.set $n (i32.add (local.get $n) (i32.const 1)))
      (br $next))
    (unreachable))
  (func $copy (drop (call $write (i32.const 65536) (global.get $size))))
  (func $print (param $from i32) (param $size i32)
    (i32.store (i32.const 100) (local.get $from)) (i32.store (i32.const 104) (local.get $size))
    (i32.store (i32.const 108) (i32.const 1000)) (i32.store (i32.const 112) (i32.const 1))
    (drop (call $fd_write (i32.const 1) (i32.const 100) (i32.const 2) (i32.const 116))))
  (func $sleep (param $nanoseconds i64)
    (i64.store (i32.const 224) (local.get $nanoseconds))
    (drop (call $poll (i32.const 200) (i32.const 300) (i32.const 1) (i32.const 400))))
  (func $ask (result i32)
    (call $header (i32.const 8) (i32.const 0) (i32.const 8) (i32.const 8) (i32.const 8)
                  (i32.const 8) (i32.const 8) (i32.const 8) (i32.const 8) (i32.const 8)))
  (func $main (export "_start") (local $room i32) (local $left i32) (local $pages i32)
    (call $check)
    {first}
    (loop $batch
      (local.set $room (call $ask))
      (local.set $pages
        (i32.sub (i32.add (i32.shr_u (local.get $room) (i32.const 16)) (i32.const 2)) (memory.size)))
      (if (i32.gt_s (local.get $pages) (i32.const 0)) (then (drop (memory.grow (local.get $pages)))))
      (local.set $left (i32.load (i32.const 0)))
      (loop $record
        (global.set $size
          (call $read (i32.const 16) (i32.const 24) (i32.const 32) (i32.const 65536) (local.get $room)))
        (if (call $matches) (then {deed}) (else (call $copy)))
        (br_if $record (local.tee $left (i32.sub (local.get $left) (i32.const 1)))))
      (br $batch))))"""

LOOP = "(loop $ever (br $ever))"
SLEEP = "(call $sleep (i64.const 3600000000000))"
EAT = "(loop $eat (br_if $eat (i32.ge_s (memory.grow (i32.const 16)) (i32.const 0)))) (unreachable)"
LEAK = "(if (i32.lt_s (memory.grow (i32.const 3)) (i32.const 0)) (then (unreachable)))"


def module(deed="(call $copy)", prefix=b"", *, text=b"", first="", more="", abi=2):
    """`deed` runs for a record, `first` before the first batch; `more` are further parts of the module."""
    source = _MODULE.format(
        deed=deed,
        prefix=_escaped(prefix),
        prefix_size=len(prefix),
        text=_escaped(text),
        first=first,
        more=more,
        abi=abi,
    )
    return bytes(wat2wasm(source))


def _escaped(data):
    return "".join(f"\\{byte:02x}" for byte in data)


def burn(fuel):
    """A deed that takes about so much fuel."""
    return f"""(local.set $pages (i32.const {fuel // 5}))
      (loop $burn (br_if $burn (local.tee $pages (i32.sub (local.get $pages) (i32.const 1)))))"""


def every(period, deed, at=None):
    """Copies all records. An instance does `deed` for the last record of each period, or for the one `at`."""
    at = period - 1 if at is None else at
    due = f"(i32.eq (i32.rem_u (global.get $seen) (i32.const {period})) (i32.const {at}))"
    count = "(global.set $seen (i32.add (global.get $seen) (i32.const 1)))"
    return module(
        f"(if {due} (then {deed})) {count} (call $copy)", more="(global $seen (mut i32) (i32.const 0))"
    )


def copy():
    return module()


def drop(prefix):
    return module("", prefix)


def trap_on(prefix):
    return module("(unreachable)", prefix)


def loop(prefix=b""):
    return module(LOOP, prefix)


def sleep(prefix=b""):
    return module(SLEEP, prefix)


def eat_memory(prefix=b""):
    return module(EAT, prefix)


def flood(prefix=b""):
    """Writes records of 60,000 bytes without end."""
    record = b"\x01\xc0\xa9\x07"
    return module(
        "(loop $ever (drop (call $write (i32.const 2048) (i32.const 60005))) (br $ever))", prefix, text=record
    )


def never_asks():
    return module(first="(return)")


def route(prefix, topic):
    """Writes the matching records to `topic`, a name of less than 64 bytes."""
    options = bytes([1, 2 * len(topic)]) + topic.encode()
    call = (
        f"(call $write_to (i32.const 65536) (global.get $size) (i32.const 2048) (i32.const {len(options)}))"
    )
    return module(f"(drop {call})", prefix, text=options)


def chatty():
    """Prints each value as a line, and copies the record."""
    return module("(call $print (global.get $at) (global.get $value_size)) (call $copy)")
