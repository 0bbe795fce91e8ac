"""Checks what has changed: `make quick`. The linter, the types, the source's rules and the nearest tests run
side by side.

Clues in the text rank the tests, which needs no earlier run and no map. A tracer such as pytest-testmon needs
a traced run of the whole suite in each clone. It would also have to follow brokers, which are processes that
many tests share, and then a line of a broker's start would select all those tests.
"""

from __future__ import annotations

import argparse
import ast
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path

from tools.soak_jobs import SERIES, areas_of, seeded_tests

FILES_MAX = 30
"""About as many test files as two cores run in a minute, beside the type checker."""

SLOW_MAX = 4
"""So many slow tests run too, since only those see a command or the SDK at work."""

ALWAYS = (
    "tests/architecture",
    "tests/dev/test_formats.py::test_formats_page_names_magics_and_versions_match_the_code",
    "tests/dev/test_promises_page.py",
    "tests/dev/test_soak_jobs.py",
    "tests/features/tenants/test_changes.py",
    "tests/features/tenants/test_classified.py",
    "tests/generated/test_access.py",
    "tests/unit/app/test_limits_page.py",
    "tests/unit/app/test_pools.py",
    "tests/unit/config/test_documentation.py",
    "tests/unit/config/test_node_consistency.py",
    "tests/unit/tls/test_expiry.py::test_every_certificate_of_a_bridge_or_a_source_connector_is_listed",
    "tests/unit/tls/test_expiry.py::test_every_setting_that_names_a_certificate_is_in_the_table",
)
"""Their fast tests check the source's rules, and the hand-kept lists that CONTRIBUTING.md names.

Any change can break them, and no clue points at them.
"""

NO_TESTS = 5
"""The exit code of pytest when it has selected nothing."""

IMPORT = re.compile(r"^ *(?:from ([\w.]+) import (\([^)]*\)|.*)|import ([\w.]+))", re.MULTILINE)
WORD = re.compile(r"--[a-z-]+|\w{4,}")
DEFINITION = re.compile(r"( *)(?:async def|def|class) (\w+)")
HUNK = re.compile(r"^@@ \S+ \+(\d+)", re.MULTILINE)


def git(*arguments: str) -> str:
    command = ["git", "--no-optional-locks", "-c", "core.quotePath=false", *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, errors="replace", check=True).stdout


def fork_point(base: str | None) -> str:
    """Without a base, the commits that the main branch of `origin` lacks count as changed."""
    remote = git("for-each-ref", "--format=%(refname)", "refs/remotes/origin/main").strip()
    return git("merge-base", "HEAD", base or remote or "HEAD").strip()


def read(path: str) -> str:
    """A deleted file is empty."""
    return Path(path).read_text(errors="replace") if os.path.isfile(path) else ""


def changes_since(commit: str) -> dict[str, str]:
    """The difference of each changed, new or deleted file."""
    diff = ("diff", "--no-renames", "--no-ext-diff", "--no-color", commit)
    changes = {path: git(*diff, "-U0", "--", path) for path in git(*diff, "--name-only").splitlines()}
    for path in git("ls-files", "--others", "--exclude-standard").splitlines():
        changes[path] = "".join(f"+{line}\n" for line in read(path).splitlines())
    return changes


def is_test(path: str) -> bool:
    return re.fullmatch(r"tests/(.*/)?test_\w+\.py", path) is not None


def runs_always(file: str) -> bool:
    return any(Path(file).is_relative_to(each) for each in ALWAYS)


def module_of(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def path_words(path: str) -> set[str]:
    """Singular, so that `quota.py` finds `test_quotas.py`."""
    return {word.removesuffix("s") for word in re.findall("[a-z]+", os.path.splitext(path)[0].lower())}


def changed_words(path: str, diff: str) -> set[str]:
    """The words of the changed lines, and the names of the functions and classes around them."""
    words = set(WORD.findall("\n".join(re.findall(r"(?m)^[+-](?![+-]{2} ).*", diff))))
    lines = read(path).splitlines()
    for number in HUNK.findall(diff):
        depth = sys.maxsize
        for found in filter(None, map(DEFINITION.match, reversed(lines[: int(number)]))):
            if len(found[1]) < depth:
                depth = len(found[1])
                words.add(found[2])
    return words


def slow_tests(path: str) -> Iterator[tuple[str, set[str]]]:
    """Each test of a file that is marked slow and not nightly, with its words."""
    text = read(path)
    lines = text.splitlines()
    of_file = " ".join(re.findall(r"(?m)^pytestmark = (?:\[[^\]]*|.*)", text))
    for node in ast.parse(text).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
            marks = set(
                re.findall(r"mark\.(\w+)", " ".join([of_file, *map(ast.unparse, node.decorator_list)]))
            )
            if "slow" in marks and "nightly" not in marks:
                body = "\n".join(lines[node.lineno - 1 : node.end_lineno])
                yield f"{path}::{node.name}", set(WORD.findall(body)) | path_words(node.name)


def nearest_slow(files: list[str], changes: dict[str, str]) -> list[str]:
    """Of files that are ranked, the slow tests that share rare words with the change."""
    tests = {test: (rank, words) for rank, file in enumerate(files) for test, words in slow_tests(file)}
    scores: Counter[str] = Counter()
    for path, diff in changes.items():
        for word in () if is_test(path) else changed_words(path, diff) | path_words(path):
            found = {test: rank for test, (rank, words) in tests.items() if word in words}
            scores.update({test: 1 / len(found) / (rank + 3) for test, rank in found.items()})
    return ranked(scores)[:SLOW_MAX]


def ranked(scores: Counter[str]) -> list[str]:
    return sorted(scores, key=lambda test: (-round(scores[test], 9), test))


class Project:
    def __init__(self, paths: Iterable[str]) -> None:
        self.texts = {path: read(path) for path in paths if os.path.isfile(path)}
        self.tests = set(filter(is_test, self.texts))
        self.importers: dict[str, set[str]] = defaultdict(set)
        for path, text in self.texts.items():
            for package, names, module in IMPORT.findall(text):
                self.importers[package or module].add(path)
                for name in re.findall(r"\w+", names):
                    self.importers[f"{package}.{name}"].add(path)

    @cached_property
    def words(self) -> dict[str, set[str]]:
        return {test: set(WORD.findall(self.texts[test])) for test in self.tests}

    def rings(self, path: str) -> Iterator[set[str]]:
        """The tests that import a module, then those that import its importers, and so on."""
        seen, ring = {path}, {path}
        while ring := {other for each in ring for other in self.importers[module_of(each)]} - seen:
            seen |= ring
            yield ring & self.tests

    def clues(self, path: str, diff: str) -> Iterator[tuple[float, set[str]]]:
        """Each clue has a weight, and the tests that it points at.

        Names and words find the tests that reach the code through a broker or a command, without an import.
        """
        for distance, ring in enumerate(self.rings(path)):
            yield 4 / 2**distance, ring
        yield 4, {test for test in self.tests if path in self.texts[test]}
        named = {test: path_words(test) for test in self.tests}
        for word in path_words(path) - {"test"}:
            yield 3, {test for test in self.tests if word in named[test]}
        words = changed_words(path, diff)
        for word in sorted(words):
            yield 4 / len(words) ** 0.5, {test for test in self.tests if word in self.words[test]}

    def nearest(self, changes: dict[str, str]) -> list[str]:
        """The tests that a clue points at, the nearest first. A clue that points at few tests counts more."""
        scores: Counter[str] = Counter()
        for path, diff in changes.items():
            if not is_test(path):
                for weight, tests in self.clues(path, diff):
                    scores.update({test: weight / len(tests) ** 0.5 for test in tests})
        return ranked(scores)


def simulations(changed: Iterable[str]) -> list[str]:
    """The tests with seeds of each simulation that is about a changed file."""
    found = []
    for file, about, _, _ in SERIES:
        path = f"tests/{file}"
        areas = areas_of(about, os.path.dirname(path))
        if file.startswith("simulation/") and any(each.startswith(areas) for each in changed):
            found += seeded_tests(path)
    return found


def select(changes: dict[str, str], files: int) -> tuple[list[str], list[str]]:
    """The files whose fast tests run, and the tests that run even if they are slow."""
    project = Project(git("ls-files", "--cached", "--others", "--exclude-standard", "*.py").splitlines())
    edited = sorted(project.tests & changes.keys())
    seeded = [test for test in simulations(changes) if test.partition("::")[0] not in edited]
    taken = {test.partition("::")[0] for test in edited + seeded}
    nearest = [test for test in project.nearest(changes) if test not in taken][:files]
    # A test that starts a cluster would take the whole minute.
    single = [test for test in nearest if "mark.cluster" not in project.texts[test]]
    fast = [test for test in nearest if not runs_always(test)]
    return fast, edited + nearest_slow(single, changes) + seeded


def commands(changed: Iterable[str], fast: list[str], whole: list[str]) -> dict[str, list[str]]:
    found = {}
    if code := [path for path in changed if path.endswith((".py", ".pyi", "pyproject.toml"))]:
        tools = os.path.dirname(sys.executable)
        found["format"] = [f"{tools}/ruff", "format", "--check", "."]
        found["lint"] = [f"{tools}/ruff", "check", "."]
        if not all(path.startswith("tests/") for path in code):
            found["types"] = [f"{tools}/mypy"]
    pytest = [sys.executable, "-m", "pytest", "-q"]
    only_fast = ["-m", "not slow and not nightly"]
    found["rules and lists"] = [*pytest, *only_fast, *ALWAYS]  # One process, which parses the source once.
    if fast:
        options = ["-n", "2", "--dist", "loadfile", *only_fast]
        found[f"the {len(fast)} nearest test files"] = [*pytest, *options, *fast]
    if whole:
        found["changed tests, slow tests and simulations"] = [*pytest, "-m", "not nightly", *whole]
    return found


def run(checks: dict[str, list[str]]) -> bool:
    """Whether all have passed. A check that fails shows all its output, and the others their last line."""
    environment = os.environ | {"PYTHONHASHSEED": "0", "RIVVEN_SEEDS": "0+1"}
    passed = True
    with tempfile.TemporaryDirectory() as directory:
        running = {}
        for name, command in checks.items():
            with open(f"{directory}/{name}", "wb") as log:
                running[name] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        for name, process in running.items():
            code, output = process.wait(), read(f"{directory}/{name}").strip()
            if code == 0 or (code == NO_TESTS and "pytest" in checks[name]):
                print(f"quick: {name}:", output.rpartition("\n")[2], flush=True)
            else:
                passed = False
                print(f"{output}\nquick: {name}: FAILED", flush=True)
    return passed


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.quick", description=__doc__)
    parser.add_argument("--base", help="the commit to compare with, by default origin/main")
    parser.add_argument("--files", type=int, default=FILES_MAX, help="how many of the nearest test files run")
    parser.add_argument("--list", action="store_true", help="name the tests, and run nothing")
    given = parser.parse_args(arguments)
    try:
        commit = fork_point(given.base)
    except subprocess.CalledProcessError:
        sys.exit("quick: git finds no commit to compare with; name one with BASE=commit")
    changes = changes_since(commit)
    fast, whole = select(changes, given.files)
    if given.list:
        print(*ALWAYS, *fast, *whole, sep="\n")
        return 0
    print(f"quick: changed files since {commit[:8]}: {len(changes)}", flush=True)
    return 0 if run(commands(changes, fast, whole)) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
