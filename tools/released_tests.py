"""Runs a release's tests of the command, the SDK and the protocol on today's code: `make compat`.

Today's suite runs the tests that it holds unchanged. A break shows in those that somebody had to change or
delete, so only they run by default. They keep the release's helpers, manual, examples and configurations.
"""

from __future__ import annotations

import argparse
import ast
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from pkgutil import resolve_name

from tests.isolation import isolated_variables
from tests.shipped.earlier import RELEASED, ROOT

FOLDERS = """
    cli client cluster conformance connect deployment dev durability ecosystem features generated health
    interop properties/rest unit/cli unit/client unit/config
"""
"""The other folders of `tests` use private names or the console's private routes, or check the source."""

LEFT_OUT = {
    "deployment": """
        chart chart_pods chart_releases confined container_engine containers image install_pages
        installed_node interrupted_rotation kubelet lifecycle_page manifests operations_manual pod
        pod_logins production_page real_host release safeguards setup_jobs signed_release systemd
    """,
    "dev": """
        answer_types ci client_distribution compile_rules deadline dist environment extras formats isolation
        leaks long_files make native promises_page pythons quick readme_features released_tests soak soak_jobs
        transcript wheel
    """,
}
"""These files need built packages, images, pods or whole machines, or test the project's own tools."""

SCHEDULING_MARK = re.compile(
    r"pytest\.mark\.(medium|slow|nightly|timeout|no_fork|interop|cluster|durability)"
)
"""Other marks, such as `parametrize` and `xfail`, change what a test proves."""

CODE = re.compile(r"^ *```.*?^ *```|^    [^\n]*", re.MULTILINE | re.DOTALL)
PRIVATE_IMPORT = re.compile(
    r"^from (rivven(?:_cli|_connect)?\.[\w.]+) import (\([\w\s,]*\)|[\w ,]+)", re.MULTILINE
)
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)

Files = Mapping[str, str]
"""Texts by their paths in a checkout."""


def read(root: Path) -> Files:
    """The test files to choose from, and the pages and samples that tests run."""
    patterns = [f"tests/{folder}/**/test_*.py" for folder in FOLDERS.split()]
    patterns += ["README.md", "docs/**/*.md", "examples/**/*.py", "config/**/*.yaml"]
    paths = {str(path.relative_to(root)) for pattern in patterns for path in root.glob(pattern)}
    paths -= {
        f"tests/{folder}/test_{name}.py" for folder, names in LEFT_OUT.items() for name in names.split()
    }
    return {path: (root / path).read_text(encoding="utf-8") for path in sorted(paths)}


def parse(source: str) -> list[ast.stmt]:
    """A module's statements, without docstrings and without the marks that only say when a test runs."""
    module = ast.parse(source)
    for node in ast.walk(module):
        if isinstance(node, DEFINITIONS):
            marks = node.decorator_list
            node.decorator_list = [mark for mark in marks if not SCHEDULING_MARK.match(ast.unparse(mark))]
            if ast.get_docstring(node):
                del node.body[0]
    return module.body


def used_names(statement: ast.stmt) -> Iterator[str]:
    """Parameters and strings count too, because they can name fixtures."""
    for node in ast.walk(statement):
        match node:
            case ast.Name(id=name) | ast.arg(arg=name) | ast.Constant(value=str(name)):
                yield name


def defined_names(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            return [name]
        case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target) | ast.AugAssign(target=target):
            return [node.id for node in ast.walk(target) if isinstance(node, ast.Name)]
    return list(used_names(statement))  # A loop or a call may change whatever it names.


def tests_in(source: str) -> Iterator[tuple[str, frozenset[str]]]:
    """Each test's name, and its code with all that it uses of its module."""
    statements = parse(source)
    code = {statement: ast.unparse(statement) for statement in statements}
    uses = {statement: set(used_names(statement)) for statement in statements}
    automatic = [statement for statement in statements if "autouse=True" in code[statement]]
    definitions = defaultdict(list)
    for statement in statements:
        for name in defined_names(statement):
            definitions[name].append(statement)
    for test in statements:
        if isinstance(test, DEFINITIONS) and test.name.startswith(("test_", "Test")):
            reached = [test, *automatic]
            for statement in reached:
                reached += {each for name in uses[statement] for each in definitions[name]} - set(reached)
            unnamed = code[test].replace(test.name, "", 1)
            yield test.name, frozenset([unnamed, *(code[each] for each in reached[1:])])


def code_lines(path: str, text: str) -> set[str]:
    code = "\n".join(CODE.findall(text)) if path.endswith(".md") else text
    return {line.partition("# ")[0].strip() for line in code.splitlines()} - {""}


def changed_samples(old: Files, new: Files) -> list[str]:
    """The pages, examples and configurations that have lost a line of code."""
    samples = (path for path in old if not path.startswith("tests/"))
    return [path for path in samples if code_lines(path, old[path]) - code_lines(path, new.get(path, ""))]


def select(old: Files, new: Files) -> list[str]:
    """The ids of the tests of `old` that `new` does not hold unchanged, or that name a changed sample."""
    sources = {text for files in (old, new) for path, text in files.items() if path.startswith("tests/")}
    tests = {source: dict(tests_in(source)) for source in sources}
    held = {code for text in new.values() for code in tests.get(text, {}).values()}
    samples = [Path(path).name for path in changed_samples(old, new)]
    return [
        f"{path}::{name}"
        for path, text in old.items()
        for name, code in tests.get(text, {}).items()
        if code not in held or any(sample in part for part in code for sample in samples)
    ]


def check_out(commit: str, tree: Path) -> None:
    """The release with today's packages. It is a clone, because some tests start still earlier releases."""
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, tree], check=True)
    subprocess.run(["git", "checkout", "--quiet", "--detach", commit], cwd=tree, check=True)
    for package in list(tree.glob("rivven*/")):
        shutil.rmtree(package)
        package.symlink_to(ROOT / package.name)


def moved_modules(commit: str) -> dict[str, str]:
    """Today's names of the broker's modules that have moved since."""
    command = ["git", "diff", "--name-status", "--find-renames", commit, "--", "rivven"]
    changes = subprocess.check_output(command, cwd=ROOT, text=True).replace("/", ".")
    return dict(re.findall(r"(?m)^R\d+\t(\S+)\.py\t(\S+)\.py$", changes))


def exists(name: str) -> bool:
    try:
        resolve_name(name)
    except (ImportError, AttributeError):
        return False
    return True


def adapt_imports(source: str, moved: Mapping[str, str]) -> str:
    """Follows moved modules. A name that is gone then fails the tests that use it, and not its whole file."""

    def without_missing(statement: re.Match[str]) -> str:
        module, names = statement[1], re.findall(r"\w+(?: as \w+)?", statement[2])
        kept = [name for name in names if exists(f"{module}.{name.split()[0]}")]
        if kept == names:
            return statement[0]
        return f"from {module} import {', '.join(kept)}" if kept else ""

    if moved:
        modules = "|".join(map(re.escape, moved))
        source = re.sub(rf"({modules})\b", lambda found: moved[found[0]], source)
    return PRIVATE_IMPORT.sub(without_missing, source)


def prepare(commit: str, tree: Path, ids: list[str]) -> list[str]:
    """Returns the files of these tests, in which it leaves no other test.

    If pytest got the ids, one file that cannot be imported would keep all from running."""
    moved = moved_modules(commit)
    for path in tree.glob("tests/**/*.py"):
        path.write_text(adapt_imports(path.read_text(encoding="utf-8"), moved), encoding="utf-8")
    files = sorted({each.partition("::")[0] for each in ids})
    for file in files:
        source = (tree / file).read_text(encoding="utf-8")
        others = [f"del {name}\n" for name, _ in tests_in(source) if f"{file}::{name}" not in ids]
        (tree / file).write_text(source + "".join(others), encoding="utf-8")
    return files


def run(tree: Path, arguments: list[str]) -> int:
    """The run is isolated from here, because releases before 0.8.0 use the person's home directory."""
    command = [sys.executable, "-m", "pytest", "--verbose", "--continue-on-collection-errors", *arguments]
    with tempfile.TemporaryDirectory(prefix="tests-home-") as home:
        variables = isolated_variables(os.environ, Path(home)) | {"PYTHONHASHSEED": "0"}
        return subprocess.call(command, cwd=tree, env=variables)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, epilog="Other options go to pytest.", allow_abbrev=False
    )
    parser.add_argument("--release", default=RELEASED, metavar="COMMIT", help="default: the last release")
    parser.add_argument("--all", action="store_true", help="also run the unchanged tests, which takes hours")
    parser.add_argument("--list", action="store_true", help="only list the tests")
    options, for_pytest = parser.parse_known_args()
    with tempfile.TemporaryDirectory(prefix="released-tests-") as directory:
        tree = Path(directory)
        check_out(options.release, tree)
        ids = select(read(tree), {} if options.all else read(ROOT))
        if options.list or not ids:
            print("\n".join(ids) or "rivven: no test of that release has changed")
            return 0
        return run(tree, [*prepare(options.release, tree, ids), *for_pytest])


if __name__ == "__main__":
    sys.exit(main())
