"""Reads the SDK's definitions from its source, for the page of the Python API.

Nothing is imported. So the page is the same with every Python, also one that Django does not support, and it
has the docstrings of attributes, which Python discards.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = "rivven_client"

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A class, a function or an assignment, at the top of a module or in a class."""

    module: str
    name: str
    node: ast.stmt
    docstring: str


def exports(module: str) -> dict[str, Definition]:
    """The names in a module's `__all__`, wherever they are defined."""
    listed = value_of(_top_level(module)["__all__"])
    assert listed is not None
    found = {}
    for name in sorted(ast.literal_eval(listed)):
        definition = resolve(module, ast.Name(name))
        if definition is None:
            raise LookupError(f"{module} exports {name}, whose definition was not found")
        found[name] = definition
    return found


def resolve(module: str, expression: ast.expr) -> Definition | None:
    """What `Name`, `Name[...]` or `alias.Name` means in a module, or None if the SDK does not define it."""
    match expression:
        case ast.Subscript(value=generic):
            return resolve(module, generic)
        case ast.Name(id=name) if name in _top_level(module):
            return _top_level(module)[name]
        case ast.Name(id=name) if name in _imports(module):
            source, _, original = _imports(module)[name].rpartition(".")
            return resolve(source, ast.Name(original)) if _file(source) else None
        case ast.Attribute(value=ast.Name(id=alias), attr=name):
            source = _imports(module).get(alias, "")
            return resolve(source, ast.Name(name)) if _file(source) else None
    return None


def lineage(kind: Definition) -> list[Definition]:
    """A class, and then those of its ancestors that the SDK defines."""
    found = [kind]
    for base in kind.node.bases if isinstance(kind.node, ast.ClassDef) else ():
        if parent := resolve(kind.module, base):
            found += lineage(parent)
    return list(dict.fromkeys(found))


def members(kind: Definition) -> dict[str, Definition]:
    """All members of a class. One that overrides another and has no docstring gets that of the other."""
    found: dict[str, Definition] = {}
    for each in lineage(kind):
        for name, member in own_members(each).items():
            nearest = found.setdefault(name, member)
            if not nearest.docstring:
                found[name] = replace(nearest, docstring=member.docstring)
    return found


def own_members(kind: Definition) -> dict[str, Definition]:
    if not isinstance(kind.node, ast.ClassDef):
        return {}
    found = {each.name: each for each in _definitions(kind.module, kind.node.body)}
    if "__init__" in found and isinstance(constructor := found["__init__"].node, ast.FunctionDef):
        found |= _set_by(kind.module, constructor)
    return found


def _set_by(module: str, constructor: ast.FunctionDef) -> dict[str, Definition]:
    """The attributes that have a docstring, and the methods taken from a part: `self.seek = self._part.seek`.

    Other attributes are the object's own state.
    """
    assigned = {each.name: each for each in _definitions(module, constructor.body)}
    found = {}
    for name, attribute in assigned.items():
        if attribute.docstring:
            found[name] = attribute
            continue
        match value_of(attribute):
            case ast.Attribute(value=ast.Attribute(attr=part), attr=taken) if part in assigned:
                member = _members_of_result(module, value_of(assigned[part])).get(taken)
                if member and isinstance(member.node, Function):
                    found[name] = member
    return found


def _members_of_result(module: str, call: ast.expr | None) -> dict[str, Definition]:
    kind = resolve(module, call.func) if isinstance(call, ast.Call) else None
    return members(kind) if kind else {}


def value_of(definition: Definition) -> ast.expr | None:
    """The right side of an assignment."""
    return definition.node.value if isinstance(definition.node, ast.Assign | ast.AnnAssign) else None


def _definitions(module: str, body: Sequence[ast.stmt]) -> Iterator[Definition]:
    """An overloaded function appears several times, and its implementation last."""
    for node, following in zip(body, [*body[1:], None], strict=True):
        match node:
            case ast.FunctionDef(decorator_list=[ast.Attribute(attr="setter")]):
                continue
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                yield Definition(module, node.name, node, ast.get_docstring(node) or "")
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                name = ast.unparse(target).removeprefix("self.")
                yield Definition(module, name, node, _text_of(following))


def _text_of(statement: ast.stmt | None) -> str:
    match statement:
        case ast.Expr(value=ast.Constant(value=str(text))):
            return inspect.cleandoc(text).strip()
    return ""


@cache
def _top_level(module: str) -> dict[str, Definition]:
    return {each.name: each for each in _definitions(module, _tree(module).body)}


@cache
def _imports(module: str) -> dict[str, str]:
    """The full dotted name of everything that a module imports, also for type checkers only."""
    found: dict[str, str] = {}
    for node in ast.walk(_tree(module)):
        if isinstance(node, ast.ImportFrom):
            found |= {each.asname or each.name: f"{node.module}.{each.name}" for each in node.names}
        elif isinstance(node, ast.Import):
            found |= {each.asname: each.name for each in node.names if each.asname}
    return found


@cache
def _tree(module: str) -> ast.Module:
    file = _file(module)
    if file is None:
        raise LookupError(f"{module} is no module of the SDK")
    return ast.parse(file.read_text(encoding="utf-8"))


def _file(module: str) -> Path | None:
    if module.partition(".")[0] != PACKAGE:
        return None
    path = ROOT.joinpath(*module.split("."))
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.is_file()), None)
