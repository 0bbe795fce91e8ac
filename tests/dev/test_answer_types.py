"""The types of the Admin API's answers: how they are made, and that a wrong field fails the type check."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tools.pages.admin_answers import answers_module

ROOT = Path(__file__).parents[2]
ANSWERS = "rivven_shared/admin_answers.py"


def document_with(properties, required):
    answer = {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Found"}}}}
    return {
        "paths": {"/v1/found": {"get": {"responses": {"200": answer}}}},
        "components": {"schemas": {"Found": {"properties": properties, "required": required}, "Request": {}}},
    }


def test_field_is_not_required_if_a_route_may_omit_it_or_the_last_release_lacks_it():
    text = {"type": "string"}
    document = document_with({"old": text, "optional": text, "new": text}, ["old", "new"])
    made = answers_module(document, {"Found": ["old", "optional"]})
    assert made.endswith("    old: str\n    optional: NotRequired[str]\n    new: NotRequired[str]\n")
    assert answers_module(document, {}).endswith("    new: str\n")


def test_schema_without_a_known_type_is_refused():
    with pytest.raises(ValueError, match="allOf"):
        answers_module(document_with({"field": {"allOf": []}}, []), {})


@pytest.mark.slow
@pytest.mark.skipif(not find_spec("mypy"), reason="mypy is not installed")
def test_renamed_field_fails_the_type_check_of_the_command(tmp_path):
    """`rivven policy list` has `id` as a subscript, `left_out` in `get`, and `effect` as a column."""
    head, rest = (ROOT / ANSWERS).read_text(encoding="utf-8").split("class PolicyInfo(")
    renamed = tmp_path / "renamed.py"
    rest = re.sub(r"(?m)^    (id|effect|left_out):", r"    new_\1:", rest, count=3)
    renamed.write_text(f"{head}class PolicyInfo({rest}", encoding="utf-8")

    # The settings are those of `make lint`. Leaving out all other modules saves a minute.
    files = ["rivven_cli/commands/policy.py", "rivven_cli/output.py", "rivven_client/admin/rest.py", ANSWERS]
    options = ["--follow-imports=skip", "--cache-dir", tmp_path / "cache", "--shadow-file", ANSWERS, renamed]
    command = [sys.executable, "-m", "mypy", *options, *files]
    checked = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    missing = re.findall(r'(?m)^(\S+):\d+: error: TypedDict "(\w+)" has no key "(\w+)"', checked.stdout)
    assert set(missing) == {(files[0], "PolicyInfo", field) for field in ("id", "effect", "left_out")}
    assert len(missing) == 4, "`id` is also a column"
