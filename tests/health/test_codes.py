"""The rules for every code of a finding, in the broker and in the command."""

import re
from collections import Counter

from rivven_cli.exits import Exit
from rivven_shared.findings import Severity
from tools.pages.findings import all_codes


def test_no_two_codes_have_one_name():
    assert [name for name, count in Counter(code.name for code in all_codes()).items() if count > 1] == []


def test_each_code_explains_itself():
    for code in all_codes():
        assert re.fullmatch("[A-Z][A-Z0-9_]+", code.name), code
        assert code.meaning.endswith(".") and not code.remedy.endswith("."), code
        assert code.remedy or code.severity not in (Severity.ERROR, Severity.WARNING), code
        assert code.exit_code in list(Exit), code
