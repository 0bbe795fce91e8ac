"""No test puts an upper bound on elapsed time, which a busy machine breaks. `benches/` has those budgets.

A lower bound is safe, and so is the deadline of a wait: `assert time.monotonic() < deadline`.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from itertools import pairwise

import pytest

from tests.architecture.source import ROOT

CLOCK = r"(time\.(monotonic|perf_counter|process_time|thread_time)(_ns)?|loop(\(\))?\.time)\(\)"
SUBTRACTED = re.compile(rf"{CLOCK} - ")
READ = re.compile(rf".*{CLOCK}")


def holds_a_duration(node: ast.AST, names: set[str]) -> bool:
    for part in ast.walk(node):
        match part:
            case ast.BinOp(op=ast.Sub(), left=ast.Call() as call) if READ.fullmatch(ast.unparse(call)):
                return True
            case ast.Name(id=name) if name in names:
                return True
    return False


def names_of_durations(function: ast.AST) -> set[str]:
    names: set[str] = set()
    for node in ast.walk(function):
        match node:
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.NamedExpr(target=ast.Name(id=name), value=value)
                | ast.Call(func=ast.Attribute(value=ast.Name(id=name), attr="append"), args=[value])
            ) if holds_a_duration(value, names):
                names.add(name)
    return names


def smaller_sides(test: ast.expr) -> Iterator[ast.expr]:
    for node in ast.walk(test):
        if isinstance(node, ast.Compare):
            for operator, (left, right) in zip(
                node.ops, pairwise([node.left, *node.comparators]), strict=True
            ):
                if isinstance(operator, ast.Lt | ast.LtE):
                    yield left
                elif isinstance(operator, ast.Gt | ast.GtE):
                    yield right


def upper_bounds(text: str) -> Iterator[int]:
    """Lines that bound a duration, or return one: this check does not follow it to the caller."""
    if not SUBTRACTED.search(text):  # Parsing every file would take seconds.
        return
    for function in ast.walk(ast.parse(text)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        names = names_of_durations(function)
        for node in ast.walk(function):
            match node:
                case ast.Assert(test=test) if any(
                    holds_a_duration(each, names) for each in smaller_sides(test)
                ):
                    yield node.lineno
                case ast.Return(value=ast.BinOp() | ast.Name() as value) if holds_a_duration(value, names):
                    yield node.lineno


def test_no_test_has_an_upper_bound_on_elapsed_time() -> None:
    paths = [path for path in ROOT.glob("tests/**/*.py") if "node_modules" not in path.parts]
    found = [f"{path}:{line}" for path in paths for line in upper_bounds(path.read_text(encoding="utf-8"))]
    assert not found, "Assert the effect, and put the time into benches/scenarios/budgets."


@pytest.mark.parametrize(
    ("body", "is_found"),
    [
        ("assert time.monotonic() - began < 1", True),
        ("assert 1 >= asyncio.get_running_loop().time() - began", True),
        ("took = time.thread_time() - began; assert 0.4 < took < 3", True),
        ("waits.append(time.perf_counter() - began); assert max(waits) < 5", True),
        ("return time.monotonic() - began", True),
        ("assert time.monotonic() - began > 1", False),
        ("assert looks <= (time.monotonic() - began) / 0.5", False),
        ("assert time.monotonic() < deadline", False),
    ],
)
def test_elapsed_time_check_tells_upper_bounds_from_lower_ones(body: str, is_found: bool) -> None:
    assert any(upper_bounds(f"def test():\n    {body}")) is is_found
