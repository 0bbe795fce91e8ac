"""Coverage-guided fuzzing of the engine of rules (atheris, libFuzzer's arguments).

    python tests/fuzz/fuzz_rules.py -max_total_time=600 [corpus directory]

An input is tried as a value, where the engine must agree with `json`, and as the records of a batch.
"""

from __future__ import annotations

import json
import os
import re
import sys
from functools import cache
from pathlib import Path

if __name__ == "__main__":
    import atheris

    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
    os.environ["RIVVEN_PURE_PYTHON"] = "1"  # The fuzzer sees no branches in compiled code.
    with atheris.instrument_imports(include=["rivven.rules"]):
        import rivven.rules.engine  # noqa: F401

from rivven.records.batch import HEADER_BYTES, assemble_batch, batch_spans, iterate_batches, parse_header
from rivven.records.decode_errors import RecordsUnreadable
from rivven.rules.rule import MaskField, Validate
from rivven.rules.walker import NESTING_MAX
from tests.unit.rules.harness import Rules, batch_of, is_selected

MASK = MaskField(fields=("a", "/b/*/c"), headers=("h",))
OPENING = re.compile(r'(?:[ \t\r\n"\ufeff]|\\+[nrt"])*(?:[\[{]|\\+u(?:00[0257]|[fF][eE]))')
VALUES = (
    b'{"a":"x","b":[{"c":-1.50e+3,"d":true},null],"\\u0061":{"e":[false,"\\ud83d\\ude00\\n"]}}',
    ' [ {"a" : "é€"} , 0 ] '.encode(),
    rb'{"t":" [{\"a\":1}]"}',
)
SAMPLES = (*VALUES, batch_of((b"k", VALUES[0], [("h", b"v"), ("i", None)]), None)[HEADER_BYTES:])


class Members(list):
    """An object with its duplicates."""

    def __eq__(self, other):
        return isinstance(other, Members) and list(self) == list(other)


def _no_constant(name):
    raise ValueError(name)


def decoded(value):
    """Numbers stay as they are spelled, in bytes."""
    return json.loads(
        value.decode(),
        object_pairs_hook=Members,
        parse_int=str.encode,
        parse_float=str.encode,
        parse_constant=_no_constant,
    )


def depth_of(value):
    if not isinstance(value, list):
        return 0
    inner = [each for _, each in value] if isinstance(value, Members) else value
    return 1 + max(map(depth_of, inner), default=0)


def expected(config, value, path=()):
    if isinstance(value, Members):
        return Members((name, expected(config, each, (*path, name))) for name, each in value)
    if isinstance(value, list):
        return [expected(config, each, (*path, None)) for each in value]
    if value is not None and is_selected(config, path):
        return {str: "****", bytes: b"0", bool: False}[type(value)]
    inner = held(value)
    return value if inner is None else ("in a text", expected(config, inner, path))


def held(value):
    """The object, array or text that a text holds as JSON, or None."""
    if not isinstance(value, str) or not OPENING.match(value):
        return None
    try:
        return decoded(value.removeprefix("\ufeff").encode(errors="replace"))
    except ValueError, RecursionError:
        return None


def has_broken_json(value):
    """Whether a text could have a field's name, in JSON that does not parse."""
    if isinstance(value, list):
        return any(map(has_broken_json, [each for _, each in value] if isinstance(value, Members) else value))
    if (inner := held(value)) is not None:
        return has_broken_json(inner)
    return isinstance(value, str) and bool(OPENING.match(value)) and ":" in value


@cache
def _rules():
    return Rules(MASK), Rules(Validate())


def compare(masking, config, value):
    """Returns whether the value is JSON."""
    try:
        original = decoded(value)
        valid = depth_of(original) <= NESTING_MAX
    except ValueError, RecursionError:
        original, valid = None, False
    assert (_rules()[1].refusal(value) is None) == valid
    masked = masking.masked(value)
    if valid and isinstance(original, list) and masked is None:
        assert has_broken_json(original)
    elif valid and isinstance(original, list):
        assert expected(MaskField(), decoded(masked)) == expected(config, original)
    else:
        assert masked is None
    return valid


def exercise(data):
    masking = _rules()[0]
    masking.asked.clear()
    _rules()[1].asked.clear()
    compare(masking, MASK, data)
    batch = assemble_batch(parse_header(batch_of(None, None)), data)
    masked = masking.read(batch)
    [(_, header)] = iterate_batches(masked.batches)
    assert header.record_count + sum(masked.withheld.values()) == 2
    # Offsets and times are the log's concern, and pass as they are.
    relaxed = header._replace(base_timestamp=0)
    try:
        list(batch_spans(relaxed, masked.batches[HEADER_BYTES:], ordered=False))
    except RecordsUnreadable as error:
        if "64 bits" not in str(error):
            raise


if __name__ == "__main__":
    atheris.Setup(sys.argv, exercise)
    atheris.Fuzz()
