"""The audit trail has the bytes that the standard library would write, whoever writes them."""

import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rivven.audit.events import json_line

TEXTS = st.text(st.characters(max_codepoint=0x7F)) | st.text(st.characters())
FACTS = st.none() | st.booleans() | st.integers() | TEXTS | st.lists(TEXTS) | st.tuples(TEXTS)


@pytest.mark.medium
@given(st.dictionaries(TEXTS, FACTS | st.dictionaries(TEXTS, FACTS, max_size=3), max_size=3))
@example({"all": "".join(map(chr, range(0x7F)))})
@example({"delete": "\x7f"})
@example({"surrogate": "\ud800"})
@example({"large": 1 << 64})
def test_audit_json_line_equals_the_standard_librarys_output(fields):
    assert json_line(fields) == json.dumps(fields, separators=(",", ":")).encode("ascii")
