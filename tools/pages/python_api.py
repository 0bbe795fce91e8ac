"""The manual page of the SDK's public names, made from their signatures and docstrings.

A name is public if one of `MODULES` exports it, or if it is a member of such a class and has no leading
underscore. The page also has the options and results that their signatures name.
`tools/write_docs.py` writes it.
"""

from __future__ import annotations

import ast
import copy
import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import Final

from tools.pages.commands import as_markdown
from tools.pages.sdk_source import (
    Definition,
    Function,
    exports,
    lineage,
    members,
    own_members,
    resolve,
    value_of,
)

MODULES: Final = {
    "rivven_client": "The classes for asyncio, and what they share with the blocking ones.",
    "rivven_client.sync": "The blocking classes, for programs without an event loop.",
    "rivven_client.payloads": "Values that no broker can read: see [Payloads](../secure/payloads.md).",
    "rivven_client.django": "It needs the extra `django`: see [Tasks with Django](../use/django.md).",
    "rivven_client.taskiq": "It needs the extra `taskiq`: see [Tasks with Taskiq](../use/taskiq.md).",
}

OPENING: Final = """\
# The Python API

This page is made from the code by `python tools/write_docs.py`; a test checks that it is up to date.

It has every public name of the SDK. Begin with [the guide](../use/client.md), and see
[the exact rules](python-client.md) for failures, threads and closing.
An argument such as `**login: Unpack[Login]` stands for the keyword arguments that its type lists.
"""

TYPES_OPENING: Final = """\
## Options and results

The signatures above name these types. They are not exported, so each says where it is defined.
"""


def python_api_page() -> str:
    """docs/reference/python-api.md."""
    blocks = [OPENING.rstrip()]
    titles: dict[Definition, str] = {}
    for module, purpose in MODULES.items():
        blocks += [f"## {module}", purpose]
        for name, definition in exports(module).items():
            if definition in titles:
                blocks.append(f"It also exports {_link(titles[definition])}.")
                continue
            titles[definition] = f"{module}.{name}".removeprefix("rivven_client.")
            blocks += _section(titles[definition], definition)
    blocks.append(TYPES_OPENING.rstrip())
    types = _named_types(titles)
    for definition in types:
        if not _is_alias(definition):
            blocks += [*_section(definition.name, definition), f"It is in `{definition.module}`."]
    blocks += ["### Aliases", "\n".join(map(_alias, filter(_is_alias, types)))]
    return "\n\n".join(blocks) + "\n"


def public_members(kind: Definition) -> dict[str, Definition]:
    return {name: member for name, member in members(kind).items() if not name.startswith("_")}


def is_awaited_copy(member: Definition) -> bool:
    """Whether it is `make_async(...)` of the blocking class's method, whose docstring it has."""
    value = value_of(member)
    return isinstance(value, ast.Call) and ast.unparse(value.func) == "make_async"


def _link(title: str) -> str:
    return f"[`{title}`](#{title.lower().replace('.', '')})"


def _section(title: str, definition: Definition) -> Iterator[str]:
    yield f"### {title}"
    yield f"`{_declaration(definition)}`"
    if definition.docstring:
        yield _prose(definition.docstring)
    if not isinstance(definition.node, ast.ClassDef):
        return
    left = public_members(definition)
    if parent := _exported_parent(definition):
        yield f"It extends {_link(parent.name)}."
        left = {name: member for name, member in left.items() if member != members(parent).get(name)}
    written = {name: member for name, member in left.items() if not is_awaited_copy(member)}
    if written != left:
        blocking = public_members(exports("rivven_client.sync")[title])
        lacking = ", ".join(f"`{name}`" for name in sorted(blocking.keys() - left.keys()))
        yield f"It has the calls of {_link(f'sync.{title}')} as coroutines, but not {lacking}."
    for subject, group in _by_subject(definition, written).items():
        if subject:
            yield f"**{subject}**"
        yield "\n".join(map(_item, group))


def _exported_parent(kind: Definition) -> Definition | None:
    """The nearest ancestor that the package exports, and whose members are therefore not repeated."""
    exported = exports("rivven_client").values()
    return next((each for each in lineage(kind)[1:] if each in exported), None)


def _by_subject(kind: Definition, shown: dict[str, Definition]) -> dict[str, list[Definition]]:
    """`Admin` inherits most of its calls from classes such as `DataRuleCalls`. Each gives a subheading."""
    groups: dict[str, list[Definition]] = {}
    subjects = {
        name: re.sub(r"(?<=[a-z])(?=[A-Z])", " ", base.name).capitalize()
        for base in lineage(kind)
        if re.fullmatch(r"\w+Calls", base.name)
        for name in own_members(base)
    }
    for name, member in shown.items():
        groups.setdefault(subjects.get(name, ""), []).append(member)
    return dict(sorted(groups.items()))


def _item(member: Definition) -> str:
    declaration = f"- `{_declaration(member)}`"
    if not member.docstring:
        return declaration
    first, _, rest = _prose(member.docstring).partition("\n\n")
    if rest:
        return f"{declaration}<br>{first}\n\n{textwrap.indent(rest, '    ')}\n"
    return f"{declaration}<br>{first}"


def _alias(alias: Definition) -> str:
    line = f"- `{_annotation(alias.node)}`, in `{alias.module}`"
    return f"{line}<br>{as_markdown(alias.docstring)}" if alias.docstring else line


def _prose(docstring: str) -> str:
    """Each paragraph on one line, but for lists and for examples, which are indented."""
    paragraphs = []
    for paragraph in docstring.split("\n\n"):
        if paragraph.startswith("    "):
            paragraphs.append(paragraph)
        else:
            paragraphs.append("\n".join(map(as_markdown, re.split(r"\n(?=- )", paragraph))))
    return "\n\n".join(paragraphs)


def _declaration(definition: Definition) -> str:
    """How it is called, or its type and value."""
    node = definition.node
    if isinstance(node, ast.ClassDef):
        constructor = members(definition).get("__init__")
        if constructor and isinstance(constructor.node, ast.FunctionDef):
            return f"class {node.name}({_parameters(constructor.module, constructor.node)})"
        return f"class {node.name}"
    if isinstance(node, Function):
        return _signature(definition.module, node)
    if not isinstance(node, ast.AnnAssign):
        return definition.name
    typed = f"{definition.name}: {_annotation(node.annotation)}"
    return f"{typed} = {ast.unparse(node.value)}" if isinstance(node.value, ast.Constant) else typed


def _signature(module: str, function: Function) -> str:
    result = _annotation(function.returns) if function.returns else "Any"
    decorators = {ast.unparse(each) for each in function.decorator_list}
    if decorators & {"property", "cached_property"}:
        return f"{function.name}: {result}"
    call = f"{function.name}({_parameters(module, function)})"
    asynchronous = "async " if isinstance(function, ast.AsyncFunctionDef) else ""
    if decorators & {"contextmanager", "asynccontextmanager"}:
        yielded = result.partition("[")[2].removesuffix("]")
        block = f"{asynchronous}with {call}"
        return block if yielded == "None" else f"{block} as {yielded}"
    if "classmethod" in decorators:
        return f"classmethod {call} -> {result}"
    return f"{asynchronous}{call} -> {result}"


def _parameters(module: str, function: Function) -> str:
    """Without `self`, and with the value of a default that names a number or a text."""
    arguments = copy.deepcopy(function.args)
    arguments.posonlyargs = [each for each in arguments.posonlyargs if each.arg not in ("self", "cls")]
    arguments.args = [each for each in arguments.args if each.arg not in ("self", "cls")]
    arguments.defaults = [_default(module, each) for each in arguments.defaults]
    arguments.kw_defaults = [each and _default(module, each) for each in arguments.kw_defaults]
    return _annotation(arguments).replace("=", " = ")


def _default(module: str, default: ast.expr) -> ast.expr:
    named = resolve(module, default)
    value = value_of(named) if named else None
    return value if isinstance(value, ast.Constant) else default


def _annotation(node: ast.AST) -> str:
    """Without the private names under which a module imports others, as in `_topics.TopicInfo`."""
    return re.sub(r"\b_\w+\.", "", ast.unparse(node))


def _named_types(exported: Iterable[Definition]) -> list[Definition]:
    """The dictionaries of options, records and aliases that the exported names lead to."""
    known = set(exported)
    waiting = list(known)
    found = []
    while waiting:
        for named in _names_in(waiting.pop()):
            if named not in known and (_is_alias(named) or _is_plain_type(named)):
                known.add(named)
                waiting.append(named)
                found.append(named)
    return sorted(found, key=lambda each: (each.name, each.module))


def _names_in(definition: Definition) -> Iterator[Definition]:
    """What the annotations of its public members name."""
    shown = [definition, *public_members(definition).values()]
    if constructor := members(definition).get("__init__"):
        shown.append(constructor)
    for each in shown:
        annotations: list[ast.AST | None] = []
        if isinstance(each.node, Function):
            annotations = [each.node.args, each.node.returns]
        elif isinstance(each.node, ast.AnnAssign):
            annotations = [each.node.annotation]
        for annotation in filter(None, annotations):
            for node in ast.walk(annotation):
                if isinstance(node, ast.Name | ast.Attribute) and (named := resolve(each.module, node)):
                    yield named


def _is_alias(definition: Definition) -> bool:
    """Whether it is a name for a type, as in `Item = dict[str, Any]`."""
    is_type = isinstance(value_of(definition), ast.Subscript | ast.BinOp)
    return is_type and re.match("[A-Z][a-z]", definition.name) is not None


def _is_plain_type(definition: Definition) -> bool:
    """Whether it is a class that holds fields, and not one of the client's working parts."""
    if definition.name.startswith("_"):
        return False
    for each in lineage(definition):
        if isinstance(each.node, ast.ClassDef):
            marks = " ".join(map(ast.unparse, [*each.node.bases, *each.node.decorator_list]))
            if re.search(r"\b(TypedDict|NamedTuple|dataclass|Enum|StrEnum)\b", marks):
                return True
    return False
