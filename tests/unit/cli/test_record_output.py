"""`rivven consume` writes many records at once, but keeps their order with warnings, and little in memory."""

import dataclasses
import sys
from types import SimpleNamespace

from rivven_cli.consume.record_output import PENDING_BYTES, RecordOutput
from rivven_client.consumer.record_reader import Received

RECORD = Received("orders", 0, 7, 1000, None, b"x", ())


def test_warning_of_consume_follows_the_records_before_it(capsys, monkeypatch):
    monkeypatch.setattr(sys, "stderr", sys.stdout)
    out = RecordOutput()
    out.write(RECORD, b"first\n")
    out.warn("raw")
    out.write(RECORD, b"second\n")
    out.close()
    assert capsys.readouterr().out == "first\nrivven: raw\nsecond\n"


def test_consume_collects_small_records_and_writes_large_ones_at_once(capsys):
    out = RecordOutput()
    out.write(RECORD, b"a")
    assert capsys.readouterr().out == ""
    out.write(RECORD, b"b" * PENDING_BYTES)
    assert capsys.readouterr().out == "a" + "b" * PENDING_BYTES


def test_consume_writes_whole_records_in_pieces_that_a_pipe_does_not_tear(monkeypatch):
    pieces = []
    pipe = SimpleNamespace(write=lambda data: pieces.append(bytes(data)) or len(data))
    monkeypatch.setattr(sys, "stdout", SimpleNamespace(buffer=pipe, flush=lambda: None))
    out = RecordOutput()
    for _ in range(100):
        out.write(RECORD, b"x" * 999 + b"\n")
    out.close()
    assert pieces == [4 * (b"x" * 999 + b"\n")] * 25


def test_records_of_the_fixture_are_dataclasses_that_a_set_can_hold():
    assert dataclasses.asdict(dataclasses.replace(RECORD, offset=8))["offset"] == 8
    assert len({RECORD, dataclasses.replace(RECORD)}) == 1
