"""The project's own source as the architecture tests see it: parsed once, never imported."""

from __future__ import annotations

import ast
import gc
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache, cached_property
from pathlib import Path

from tests.heap import freeze_heap

ROOT = Path(__file__).parents[2]
PACKAGES = ("rivven", "rivven_cli", "rivven_client", "rivven_connect", "rivven_keys", "rivven_shared")
REQUEST_PATH = (
    "rivven.api",
    "rivven.features.bridges.serving.topic_governance",
    "rivven.features.bridges.serving.bridge_admission",
    "rivven.features.caches.index",
    *(
        f"rivven.features.data_rules.{name}"
        for name in ("enforcer", "pii_findings", "rule_engine_jobs", "plan_builder", "outcome_counts")
    ),
    "rivven.features.data_rules.topic_rules",
    *(f"rivven.features.tenants.{name}" for name in ("jwt", "logins", "token_exchange")),
    "rivven.features.transforms.rights",
)
"""The Kafka API's handlers, and the modules of features that work at the same layer."""


@dataclass(frozen=True)
class Module:
    """One file of the shipped packages."""

    name: str
    """Dotted, a package by its own name (`rivven.log`)."""
    path: str
    """Relative to the project, with slashes."""
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        """Parsed at the first use, because every worker lists the modules when it collects tests."""
        with _kept():
            return ast.parse(self.text)

    @property
    def nodes(self) -> tuple[ast.AST, ...]:
        """The nodes of the tree in the order of `ast.walk`, without `Load` and `Store`."""
        return _nodes(self.tree)

    def of(self, *kinds: type[ast.AST]) -> list[ast.AST]:
        """The nodes of these classes, one class after the other."""
        return _of(self.tree, *kinds)

    @property
    def is_package(self) -> bool:
        return self.path.endswith("__init__.py")

    def imports(self) -> frozenset[str]:
        """Dotted names imported anywhere in the file, also inside functions and for type checking."""
        return _imports(self.tree)

    def uses(self) -> tuple[tuple[int, str], ...]:
        """(line, dotted name with import aliases resolved) of every name and attribute used. What is asked of
        the result of a call is written `().attribute`."""
        return _uses(self.tree)

    def uses_of(self, pattern: str) -> list[tuple[int, str]]:
        """The uses whose whole name matches a regular expression."""
        names = set(filter(re.compile(pattern).fullmatch, _used_names(self.tree)))
        return [use for use in self.uses() if use[1] in names] if names else []


@cache
def modules() -> tuple[Module, ...]:
    """Every module of the shipped packages."""
    found = []
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
            text = path.read_text(encoding="utf-8")
            found.append(Module(name, path.relative_to(ROOT).as_posix(), text))
    return tuple(found)


@cache
def by_name() -> dict[str, Module]:
    return {module.name: module for module in modules()}


def select(*patterns: str) -> dict[str, Module]:
    """Returns, by name, the modules that match a dotted name or shell pattern, with their submodules.

    A pattern that matches no module fails, because a guard that holds it would check nothing after a move."""
    found = {}
    for pattern in patterns:
        matched = {name: each for name, each in by_name().items() if fnmatchcase(f"{name}.", f"{pattern}.*")}
        assert matched, f"{pattern} matches no module"
        found |= matched
    return found


def modules_imported(module: Module) -> set[str]:
    """Our own modules that this one imports: `from a.b import c` is a.b, and a.b.c if that is one."""
    return _own(module.imports())


@cache
def file_imports(path: Path) -> frozenset[str]:
    """Our own modules and test modules a test file imports, as dotted names."""
    return _imports(ast.parse(path.read_text(encoding="utf-8")))


def _own(names: frozenset[str]) -> set[str]:
    return {name for name in names if name in by_name()}


@contextmanager
def _kept() -> Iterator[None]:
    """What the block makes stays to the end. Searching it for garbage would take seconds, now and later."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        freeze_heap()
        if enabled:
            gc.enable()


@cache
def _nodes(tree: ast.Module) -> tuple[ast.AST, ...]:
    """`ast.walk` takes three times as long."""
    nodes: list[ast.AST] = [tree]
    for node in nodes:
        if type(node) not in (ast.Name, ast.Constant):
            for name in node._fields:
                value = getattr(node, name)
                if type(value) is list:
                    nodes += [each for each in value if isinstance(each, ast.AST)]
                elif isinstance(value, ast.AST) and name != "ctx":
                    nodes.append(value)
    return tuple(nodes)


@cache
def _by_class(tree: ast.Module) -> dict[type[ast.AST], list[ast.AST]]:
    found = defaultdict(list)
    for node in _nodes(tree):
        found[type(node)].append(node)
    return found


def _of(tree: ast.Module, *kinds: type[ast.AST]) -> list[ast.AST]:
    return [node for kind in kinds for node in _by_class(tree)[kind]]


@cache
def _imports(tree: ast.Module) -> frozenset[str]:
    found = set[str]()
    for node in _of(tree, ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            found.add(node.module)
            found.update(f"{node.module}.{alias.name}" for alias in node.names)
    return frozenset(found)


def _aliases(tree: ast.Module) -> dict[str, str]:
    """What a bare name stands for because of an import: `from os import open as o` makes o os.open."""
    known: dict[str, str] = {}
    for node in _of(tree, ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            known |= {alias.asname: alias.name for alias in node.names if alias.asname}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            known |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    return known


@cache
def _uses(tree: ast.Module) -> tuple[tuple[int, str], ...]:
    aliases = _aliases(tree)
    found = []
    for node in _of(tree, ast.Name, ast.Attribute):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            continue  # A field called `input` is no use of that function.
        if (name := _dotted(node)) is not None:
            first, dot, rest = name.partition(".")
            found.append((node.lineno, aliases.get(first, first) + dot + rest))
    return tuple(found)


@cache
def _used_names(tree: ast.Module) -> frozenset[str]:
    return frozenset(name for _, name in _uses(tree))


def _dotted(node: ast.Attribute | ast.Name) -> str | None:
    if isinstance(node, ast.Name):
        return node.id
    parts = []
    current: ast.expr = node
    while isinstance(current, ast.Attribute):
        parts.append(current.attr)
        current = current.value
    if isinstance(current, ast.Call) and parts:
        return ".".join(["()", *reversed(parts)])
    if not isinstance(current, ast.Name):
        return None
    return ".".join([current.id, *reversed(parts)])
