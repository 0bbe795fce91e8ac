"""Tests share helper modules, and import no other test."""

import re

from tests.architecture.source import ROOT, file_imports

IMPORT = re.compile(r"\n *(?:from \S+ import \([^)]*|from \S+ import .*|import .*)")


def imported_tests(names: frozenset[str]) -> list[str]:
    ours = (name for name in names if name.startswith(("tests.", "benches.")))
    return sorted(name for name in ours if ".test_" in name)


def test_no_file_imports_a_test_module() -> None:
    paths = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("benches/**/*.py")]
    suspects = [path for path in paths if "node_modules" not in path.parts and names_a_test(path.read_text())]
    found = {str(path): names for path in suspects if (names := imported_tests(file_imports(path)))}
    assert not found, "Move what they share into a helper module."


def names_a_test(text: str) -> bool:
    """Parsing every file would take seconds."""
    return any("test_" in statement for statement in IMPORT.findall(f"\n{text}"))


def test_check_for_imported_test_modules_detects_both_import_forms(tmp_path) -> None:
    path = tmp_path / "sample.py"
    path.write_text("from tests.a import test_b, c\nimport tests.test_d\n")
    assert all(map(names_a_test, [*path.read_text().splitlines(), "from a import (\n    test_b,\n)"]))
    assert imported_tests(file_imports(path)) == ["tests.a.test_b", "tests.test_d"]
