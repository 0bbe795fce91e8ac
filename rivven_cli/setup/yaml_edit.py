"""Changes some values of a configuration file, and leaves the rest of its text and all comments as they are.

PyYAML's composer says where each value is written. No edit is trusted: the new text must load to the old
values with exactly the wanted changes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

import yaml

from rivven.config.strict_yaml import YamlProblem, decode_text, parse_mapping
from rivven_cli.exits import CommandFailed, Exit

Settings = Mapping[str, Any]
"""New values by their dotted keys, such as `listeners.0.bind`. None removes a key. Numbers are integers."""

_INDENT = 2


def edit_yaml(content: bytes, settings: Settings) -> bytes:
    """Returns valid YAML `content` with these settings, in UTF-8. Raises CommandFailed."""
    expected = parse_mapping(content)
    # Removals come last, so that no section is empty in between.
    for key, value in sorted(settings.items(), key=lambda setting: setting[1] is None):
        if not change_value(expected, key, _as_loaded(value)):
            continue
        content = _edit_text(decode_text(content), key.split("."), value).encode()
        try:
            is_exact = parse_mapping(content) == expected
        except YamlProblem:
            is_exact = False
        if not is_exact:
            hint = "write its section in plain block style, and run this again"
            raise CommandFailed(f"{key} cannot be changed safely in the configuration", hint, Exit.CONFIG)
    return content


def change_value(values: dict[str, Any], key: str, value: Any) -> bool:
    """Sets or removes a dotted key in loaded YAML. Returns whether that has changed anything."""
    *sections, name = key.split(".")
    inner: Any = values
    for section in sections:
        if isinstance(inner, list):
            inner = inner[int(section)]
            continue
        if inner.get(section) is None:
            if value is None:
                return False
            inner[section] = {}
        inner = inner[section]
    if inner.get(name) == value:
        return False
    if value is None:
        del inner[name]
    else:
        inner[name] = value
    return True


def _as_loaded(value: Any) -> Any:
    """The loader of configurations keeps numbers as text."""
    return str(value) if type(value) is int else value


def _edit_text(text: str, path: list[str], value: Any) -> str:
    node = yaml.compose(text, yaml.BaseLoader)
    for depth, name in enumerate(path):
        if isinstance(node, yaml.SequenceNode):
            node = node.value[int(name)]
            continue
        assert isinstance(node, yaml.MappingNode)
        position = next((index for index, (key, _) in enumerate(node.value) if key.value == name), None)
        below = path[depth + 1 :]
        if position is None:
            return _insert(text, node, name, _nested(below, value))
        if value is None and not below:
            return _remove(text, node, position)
        key, inner = node.value[position]
        if not below or isinstance(inner, yaml.ScalarNode):
            return _replace(text, node, key, inner, _nested(below, value))
        node = inner
    raise AssertionError(f"{path} names an item of a list")


def _nested(path: list[str], value: Any) -> Any:
    return {path[0]: _nested(path[1:], value)} if path else value


def _insert(text: str, mapping: yaml.MappingNode, name: str, value: Any) -> str:
    if mapping.flow_style:
        start = text.index("{", mapping.start_mark.index) + 1
        separator = ", " if mapping.value else ""
        return f"{text[:start]}{json.dumps(name)}: {json.dumps(value)}{separator}{text[start:]}"
    indent = mapping.value[0][0].start_mark.column
    lines = list(_block_lines({name: value}, indent))
    position = _line_end(text, _end_of(mapping))
    # Comments that are indented further belong to the section before.
    while comment := re.match(rf" {{{indent + 1},}}#.*\n?", text[position:]):
        position += comment.end()
    return _insert_lines(text, position, lines if indent else ["", *lines])


def _replace(text: str, mapping: yaml.MappingNode, key: yaml.Node, old: yaml.Node, value: Any) -> str:
    after_key, end = key.end_mark.index, max(_end_of(old), key.end_mark.index)
    is_inline = mapping.flow_style or getattr(old, "flow_style", False)
    if is_inline or not isinstance(value, dict | list):
        return _splice(text, after_key, end, f": {json.dumps(value)}")
    lines = list(_block_lines(value, key.start_mark.column + _INDENT))
    emptied = _splice(text, after_key, end, ":")
    end += len(emptied) - len(text)
    return _insert_lines(emptied, _line_end(emptied, end), lines)


def _remove(text: str, mapping: yaml.MappingNode, position: int) -> str:
    key, value = mapping.value[position]
    start, end = key.start_mark.index, _end_of(value)
    if mapping.flow_style:
        if position + 1 < len(mapping.value):
            end = mapping.value[position + 1][0].start_mark.index
        elif position:
            start = _end_of(mapping.value[position - 1][1])
    elif not text[end : _line_end(text, end)].strip():
        start, end = start - key.start_mark.column, _line_end(text, end)
    return _splice(text, start, end, "")


def _splice(text: str, start: int, end: int, new: str) -> str:
    """Replaces a part of the text. The comments in that part move above the line on which it begins."""
    line_start = text.rfind("\n", 0, start) + 1
    line = text[line_start : _line_end(text, start + 1)]
    indent = line[: len(line) - len(line.lstrip(" "))]
    comments = [indent + comment for at, comment in _comments(text) if start <= at < end]
    return _insert_lines(text[:start] + new + text[end:], line_start, comments)


def _comments(text: str) -> Iterator[tuple[int, str]]:
    """Yields each comment with its position. They are what lies between the tokens."""
    position = 0
    for token in yaml.scan(text, yaml.BaseLoader):
        assert token.start_mark and token.end_mark
        for found in re.finditer(r"#[^\r\n]*", text[position : token.start_mark.index]):
            yield position + found.start(), found[0]
        position = max(position, token.end_mark.index)


def _end_of(node: yaml.Node) -> int:
    """Where a value's text ends. The end mark of a block would include the comments after it."""
    while isinstance(node, yaml.CollectionNode) and not node.flow_style:
        node = node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1]
    return node.end_mark.index


def _line_end(text: str, end: int) -> int:
    """Where the next line begins, after a value that ends at `end`."""
    return text.find("\n", end - 1) + 1 or len(text)


def _insert_lines(text: str, position: int, lines: list[str]) -> str:
    newline = "\r\n" if "\r\n" in text else "\n"
    before = text[:position]
    if before and not before.endswith("\n"):
        before += newline
    return before + "".join(line + newline for line in lines) + text[position:]


def _block_lines(value: Any, indent: int) -> Iterator[str]:
    margin = " " * indent
    if isinstance(value, list):
        yield from (f"{margin}- {json.dumps(item)}" for item in value)
        return
    for name, inner in value.items():
        if isinstance(inner, dict | list):
            yield f"{margin}{name}:"
            yield from _block_lines(inner, indent + _INDENT)
        else:
            yield f"{margin}{name}: {json.dumps(inner)}"
