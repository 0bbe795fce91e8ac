"""`rivven transform test`, which needs no broker."""

import json
import os

import pytest

from rivven_shared import wasm_signatures as signatures
from tests.features.transforms import guests
from tests.shipped.command import RIVVEN, execute

pytestmark = pytest.mark.slow

VENDOR = os.urandom(32)


def signed(code, key=VENDOR):
    return signatures.sign_module(code, key, "tried", 1)


@pytest.fixture
def tried(tmp_path):
    (tmp_path / "vendor.pub").write_text(signatures.public_pem(signatures.public_key_of(VENDOR)))

    def run(module, lines, *words):
        (tmp_path / "m.wasm").write_bytes(module)
        command = [RIVVEN, "transform", "test", "m.wasm", "--vendor", "vendor.pub", *words]
        done = execute(command, input=lines, cwd=tmp_path)
        return done.returncode, [json.loads(line) for line in done.stdout.splitlines()], done.stderr

    return run


def test_transform_test_passes_a_file_of_json_records_unchanged(tried, tmp_path):
    records = [
        {"timestamp_ms": 5, "key": None, "value": "é", "headers": [{"name": "a", "value": None}]},
        {"timestamp_ms": 6, "key": "k", "value": None, "headers": []},
        {"timestamp_ms": 7, "key": "", "value": None, "value_base64": "/w==", "headers": []},
    ]
    (tmp_path / "records").write_text("\n".join(map(json.dumps, records)))
    code, printed, errors = tried(signed(guests.copy()), "", "records", "--json")
    assert (code, errors) == (0, "")
    assert [{"value": None} | each for each in printed] == [{"topic": "output"} | each for each in records]


def test_transform_test_routes_keyed_lines_to_the_named_outputs(tried):
    words = "--key-separator", ":", "--output-topic", "good", "--output-topic", "odd"
    _, printed, _ = tried(signed(guests.route(b"x", "odd")), "1:a\n2:x\n", *words)
    assert [(r["topic"], r["key"], r["value"]) for r in printed] == [("good", "1", "a"), ("odd", "2", "x")]


def test_transform_test_writes_module_logs_to_stderr(tried):
    code, printed, errors = tried(signed(guests.chatty()), "one\ntwo\n")
    assert (code, len(printed), errors) == (0, 2, "log: one\nlog: two\n")


@pytest.mark.parametrize(
    ("module", "words", "line"),
    [
        (guests.trap_on(b"bad"), (), "record 2: the module trapped"),
        (guests.eat_memory(b"bad"), ("--memory", "8MiB"), "record 2: the module failed with 7 MiB"),
    ],
    ids=["trap", "memory"],
)
def test_transform_test_names_the_record_that_failed(tried, module, words, line):
    code, printed, errors = tried(signed(module), "good\nbad\ngood\n", *words)
    assert (code, len(printed), len(errors.splitlines())) == (1, 1, 1) and line in errors


@pytest.mark.parametrize(
    ("module", "line"),
    [
        (guests.copy(), "is not signed"),
        (signed(guests.copy(), os.urandom(32)), "not trusted"),
        (signed(guests.drop(b"abc")).replace(b"abc", b"abd", 1), "altered"),
        (signed(guests.never_asks()), "before it asked for records"),
    ],
    ids=["unsigned", "stranger", "altered", "never asks"],
)
def test_transform_test_refuses_an_invalid_module_with_a_one_line_error(tried, module, line):
    code, printed, errors = tried(module, "a\n")
    assert (code, printed, len(errors.splitlines())) == (16, [], 1) and line in errors
