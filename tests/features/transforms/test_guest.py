"""The host of guests: what passes through, and how each kind of bad module ends."""

import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven_connect import wasm_abi
from rivven_connect.wasm_guest import Budgets, Guest, GuestFailed, Input, ModuleRefused, Output
from tests.features.transforms import guests
from tests.features.transforms.guests import module
from tests.shipped.threads import NewThreads

pytestmark = pytest.mark.medium


PATIENT = Budgets(seconds=100)
RECORDS = [
    Input(None, b"plain", (), 1_700_000_000_000, 7),
    Input(b"tombstone", None, (), 5, 8),
    Input(b"", b"", [("a", b"1"), ("a", None), ("é", b"")], -1, 10),
    Input(b"k" * 300, os.urandom(3 << 20), [("h", b"v" * 70_000)], 2**62, 2**40),
]


def started(code, **budgets):
    return Guest(code, Budgets(**{"seconds": 100} | budgets), "in", ["out", "other"])


def inputs(*values):
    return [Input(None, value) for value in values]


def wasi(name, parameters):
    return f'(import "wasi_snapshot_preview1" "{name}" (func ${name} (param {parameters}) (result i32)))'


def writes(payload):
    return module(f"(drop (call $write (i32.const 2048) (i32.const {len(payload)})))", b"bad", text=payload)


@pytest.mark.parametrize("abi", [1, 2])
def test_records_pass_unchanged_through_a_copying_wasm_module(abi):
    with started(module(abi=abi)) as guest:
        for records in (RECORDS[:1], RECORDS, [], RECORDS[1:3]):
            assert guest.transform(records) == [Output("out", *r[:4], n) for n, r in enumerate(records)]


def test_batch_may_be_larger_than_the_memory_of_the_wasm_guest():
    with started(guests.copy(), memory_bytes=1 << 20) as guest:
        assert len(guest.transform(inputs(b"x" * 100_000) * 50)) == 50


def test_wasm_guest_sees_record_timestamps_and_offsets():
    copied = "(memory.copy (i32.const 2050) (i32.const 24) (i32.const 16))"
    code = module(f"{copied} (drop (call $write (i32.const 2048) (i32.const 19)))", text=b"\x01\x20")
    with started(code) as guest:
        (output,) = guest.transform([Input(None, b"", (), 5, 2**40)])
    assert output.value == (5).to_bytes(8, "little") + (2**40).to_bytes(8, "little")


def test_wasm_guest_can_filter_records_and_route_them_to_outputs():
    with started(guests.drop(b"no")) as dropping, started(guests.route(b"no", "other")) as routing:
        records = inputs(b"no 1", b"yes", b"n")
        assert [(o.value, o.source) for o in dropping.transform(records)] == [(b"yes", 1), (b"n", 2)]
        assert [o.topic for o in routing.transform(records)] == ["other", "out", "out"]


def for_bad(deed, **parts):
    return module(deed, b"bad", **parts)


REGISTRY = """(import "redpanda_schema_registry" "check_abi_version_0" (func $registry_version))
  (import "redpanda_schema_registry" "get_schema_definition_len"
    (func $schema (param i32 i32) (result i32)))"""
ASK_REGISTRY = "(drop (call $schema (i32.const 1) (i32.const 500)))"
RECURSE = "(func $deeper (call $deeper) (call $deeper))"
FAILURES = {
    "trap": (guests.trap_on(b"bad"), "trap", "trapped: wasm `unreachable`"),
    "loop": (guests.loop(b"bad"), "fuel", "ran out of fuel"),
    "sleep": (guests.sleep(b"bad"), "time", "tried to sleep"),
    "memory": (guests.eat_memory(b"bad"), "memory", "63 MiB of its memory budget"),
    "stack": (for_bad("(call $deeper)", more=RECURSE), "memory", "stack of 512 KiB"),
    "flood": (guests.flood(b"bad"), "output", "output budget of 1 MiB"),
    "size": (for_bad("(drop (call $write (i32.const 0) (i32.const -1)))"), "output", "output budget"),
    "many": (
        for_bad(
            "(local.set $pages (i32.const 20000)) (loop $n (call $copy)"
            "(br_if $n (local.tee $pages (i32.sub (local.get $pages) (i32.const 1)))))"
        ),
        "output",
        "output budget",
    ),
    "exit": (for_bad("(call $exit (i32.const 200))"), "exit", "exited with status 200"),
    "registry": (for_bad(ASK_REGISTRY, more=REGISTRY), "trap", "called the schema registry"),
    "return": (for_bad("(return)"), "exit", "has returned"),
    "pointer": (for_bad("(drop (call $write (i32.const -9) (i32.const 5)))"), "trap", "out of bounds"),
    "log pointer": (for_bad("(call $print (i32.const -9) (i32.const 5))"), "trap", "pointer outside"),
    "topic": (guests.route(b"bad", "secret"), "record", "none of its outputs"),
    "empty": (writes(b""), "record", "malformed"),
    "long value": (writes(b"\x01\x20a\0"), "record", "malformed"),
    "trailing bytes": (writes(b"\x01\x01\0\0"), "record", "malformed"),
    "header name": (writes(b"\x01\x01\x02\x02\xff\x01"), "record", "malformed"),
}


@pytest.mark.parametrize("name", FAILURES)
def test_faulty_wasm_guest_fails_with_a_one_line_error_and_is_restarted(name):
    code, reason, words = FAILURES[name]
    threads = NewThreads("guest")
    with started(code, output_bytes=1 << 20) as guest:
        with pytest.raises(GuestFailed, match=words) as failed:
            guest.transform(inputs(b"good", b"bad", b"good"))
        assert (failed.value.reason, failed.value.index) == (reason, 1)
        assert str(failed.value).isprintable() and "secret" not in str(failed.value)
        assert [output.value for output in guest.transform(inputs(b"good"))] == [b"good"]
    assert not threads.alive()


@pytest.mark.slow
@pytest.mark.parametrize("deed", [guests.LOOP, "(loop $ever (call $sleep (i64.const 1000000)) (br $ever))"])
def test_time_limit_stops_a_wasm_guest_that_the_fuel_limit_does_not(deed):
    with started(module(deed), fuel=2**62, seconds=2) as guest, pytest.raises(GuestFailed) as failed:
        guest.transform(inputs(b"a"))
    assert (failed.value.reason, str(failed.value)) == ("time", "the module exceeded its time budget of 2 s")


def test_wasm_trap_is_not_blamed_on_memory_used_by_an_earlier_batch():
    with started(guests.trap_on(b"bad"), memory_bytes=1 << 20) as guest:
        guest.transform(inputs(b"x" * 900_000))
        with pytest.raises(GuestFailed, match="trapped"):
            guest.transform(inputs(b"bad"))


def test_wasm_guest_may_sleep_briefly():
    with started(module("(call $sleep (i64.const 1000)) (call $copy)")) as guest:
        assert len(guest.transform(inputs(b"a"))) == 1


def test_records_that_a_wasm_guest_leaves_unread_are_not_lost():
    with started(module("(br $batch)")) as guest, pytest.raises(GuestFailed, match="reading 1 of 2 records"):
        guest.transform(inputs(b"a", b"b"))


def test_wasm_fuel_is_refilled_for_each_batch():
    with started(guests.copy(), fuel=1000) as guest:
        assert all(guest.transform(inputs(b"a")) for _ in range(50))


def test_wasm_module_that_links_but_never_calls_the_schema_registry_runs():
    with started(module(first="(call $registry_version)", more=REGISTRY)) as guest:
        assert len(guest.transform(inputs(b"a"))) == 1


@pytest.mark.parametrize(
    ("code", "budgets"),
    [
        (guests.every(7, guests.burn(50_000)), {"fuel": 10_000}),
        (guests.every(7, guests.burn(50_000), at=0), {"fuel": 10_000}),
        (guests.every(7, guests.SLEEP), {}),
        (guests.every(7, "(drop (call $write (i32.const 0) (i32.const 5000)))"), {"output_bytes": 4096}),
        (guests.every(1, guests.LEAK), {"memory_bytes": 1 << 20}),
    ],
    ids=["collects garbage", "starts lazily", "time", "output", "leaks"],
)
def test_wasm_instance_startup_is_not_charged_to_the_budget_of_a_single_record(code, budgets):
    with started(code, **budgets) as guest:
        for number in range(30):
            assert [each.value for each in guest.transform(inputs(b"%d" % number))] == [b"%d" % number]


@pytest.mark.parametrize("before", [0, 100])
@pytest.mark.parametrize("others", [[], [b"good"] * 200, [b"x" * 200_000]], ids=["alone", "many", "large"])
def test_costly_record_cannot_use_the_wasm_fuel_of_other_records_in_its_batch(others, before):
    with started(for_bad(guests.burn(150_000)), fuel=100_000) as guest:
        guest.transform(inputs(b"good") * before)
        with pytest.raises(GuestFailed, match="ran out of fuel") as failed:
            guest.transform(inputs(*others, b"bad", *others))
        assert failed.value.index == len(others)


def test_each_record_of_a_batch_gets_the_full_wasm_fuel_budget():
    with started(module(guests.burn(80_000) + "(call $copy)"), fuel=100_000) as guest:
        for _ in range(2):
            assert len(guest.transform(inputs(b"a") * 100)) == 100


def test_wasm_table_cannot_grow_without_bound():
    grown = "(i32.ge_s (table.grow $t (ref.null func) (i32.const 200000)) (i32.const 0))"
    with started(module(f"(if {grown} (then (call $copy)))", more="(table $t 1 funcref)")) as guest:
        assert guest.transform(inputs(b"a")) == []


def in_start_section(deed):
    return module(more=f"(func $early {deed}) (start $early)")


REFUSALS = {
    "text": (b"(module)", "is not WebAssembly"),
    "cut": (guests.copy()[:-9], "cannot be compiled"),
    "empty": (b"\0asm\1\0\0\0", "does not export memory"),
    "registry": (module(first=ASK_REGISTRY, more=REGISTRY), "called the schema registry"),
    "stranger": (module(more='(import "env" "a\\nb" (func))'), r"imports env.a\\nb"),
    "unknown call": (module(more=wasi("sock_open", "i32")), "unknown import.*sock_open"),
    "later ABI": (module(abi=3), "unknown import.*check_abi_version_3"),
    "wrong type": (module(more=wasi("fd_close", "i64")), "before it asked"),
    "two memories": (module(more="(memory 1)"), "more than one memory"),
    "shared memory": (module(more="(memory 1 1 shared)"), "cannot be compiled"),
    "large table": (module(more="(table 200000 funcref)"), "4 tables of 100000"),
    "many tables": (module(more="(table 1 funcref)" * 5), "4 tables of 100000"),
    "returns": (guests.never_asks(), "has returned from its main function, before it asked for records"),
    "eats": (module(first=guests.EAT), "memory budget"),
    "writes": (module(first="(call $copy)"), "before it asked"),
    "start section loops": (in_start_section(guests.LOOP), "ran out of fuel, before"),
    "start section sleeps": (in_start_section(guests.SLEEP), "tried to sleep"),
    "start section exits": (in_start_section("(call $exit (i32.const 0))"), "exited with status 0"),
}


@pytest.mark.parametrize("name", REFUSALS)
def test_invalid_wasm_module_is_refused_with_a_one_line_error(name):
    code, words = REFUSALS[name]
    threads = NewThreads("guest")
    with pytest.raises(ModuleRefused, match=words) as refused:
        started(code)
    assert str(refused.value).isprintable()
    assert not threads.alive()


def test_wasm_module_with_too_much_initial_memory_is_refused():
    with pytest.raises(ModuleRefused, match="memory budget of 65536 bytes"):
        started(guests.copy(), memory_bytes=65536)


def test_wasm_guest_sees_only_the_environment_variables_of_its_transform(monkeypatch):
    monkeypatch.setenv("SECRET", "of the host")
    first = """(drop (call $environ_sizes_get (i32.const 500) (i32.const 504)))
      (drop (call $environ_get (i32.const 4096) (i32.const 8192)))
      (call $print (i32.const 8192) (i32.load (i32.const 504)))"""
    code = module(first=first, more=wasi("environ_sizes_get", "i32 i32") + wasi("environ_get", "i32 i32"))
    with Guest(code, PATIENT, "in", ["a", "b"], {"MODE": "x", "REDPANDA_INPUT_TOPIC": "no"}) as guest:
        (line,) = guest.logs()
    expected = {"MODE=x", "REDPANDA_INPUT_TOPIC=in", "REDPANDA_OUTPUT_TOPIC_0=a", "REDPANDA_OUTPUT_TOPIC_1=b"}
    assert set(line.split("\\x00")[:-1]) == expected


def test_wasm_guest_has_no_file_descriptor_but_its_standard_streams():
    status = "(call $exit (call $fd_fdstat_get (i32.const 3) (i32.const 500)))"
    with pytest.raises(ModuleRefused, match="exited with status 8"):  # a bad descriptor
        started(module(first=status, more=wasi("fd_fdstat_get", "i32 i32")))


def test_wasm_guest_logs_are_plain_lines_within_their_budget(capfd):
    with started(guests.chatty(), log_bytes=20) as guest:
        guest.transform(inputs(b"one", b"\x1b[2J\xff"))
        assert guest.logs() == ["one", "\\x1b[2J\\xff"]
        assert len(guest.transform(inputs(b"x" * 30))) == 1
        assert guest.logs() == ["x" * 20, "11 more bytes of logs exceeded the budget and were dropped"]
        assert guest.logs() == []
    assert capfd.readouterr() == ("", "")


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=4), st.lists(st.sampled_from(b"\0\1\2\3\4\x80\xff"), max_size=9).map(bytes))
def test_arbitrary_wasm_guest_output_is_parsed_as_a_record_or_refused(options, payload):
    data = b"".join(n.to_bytes(4, "little") for n in (1, len(options), len(payload))) + options + payload
    try:
        assert len(wasm_abi.outputs(data * 2, inputs(b""), ["out"], 100)) == 2
    except wasm_abi.BadOutput as bad:
        assert bad.source == 0
