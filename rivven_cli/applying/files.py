"""Reads the files of `rivven apply` into entries. It asks no broker, and names the line of each fault."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import ValidationError, convert, inspect

from rivven.config.strict_yaml import KeyPath, YamlProblem, parse_documents
from rivven_cli.applying.felix import API_VERSION, DOCUMENTS, NO_MEANING
from rivven_cli.applying.kinds import SECTIONS
from rivven_cli.applying.things import FileEntry, no_such
from rivven_cli.exits import CommandFailed, Exit

APPLY_FILE_BYTES_MAX = 16 << 20


class PlacedEntry(NamedTuple):
    section: str
    entry: FileEntry
    where: str
    folder: Path
    """The directory against which a relative `password_file` is resolved."""


class EntryFault(ValueError):
    def __init__(self, path: KeyPath, reason: str) -> None:
        self.path, self.reason = path, reason


def read_entries(paths: Sequence[Path]) -> list[PlacedEntry]:
    """Parses the given files, and those in the given directories, into entries. Raises CommandFailed."""
    found: list[PlacedEntry] = []
    try:
        for file in dict.fromkeys(file for path in paths for file in _files(path)):
            found += _entries(file)
    except OSError as error:
        raise _refused(f"{error.filename}: {error.strerror}") from None
    return found


def _files(path: Path) -> list[Path]:
    if str(path) == "-" or not path.is_dir():
        return [path]
    fitting = (each for each in path.iterdir() if each.suffix.lower() in (".yaml", ".yml", ".json"))
    if not (files := sorted(each for each in fitting if not each.name.startswith("."))):
        raise _refused(f"{path} holds no file that ends in .yaml, .yml or .json")
    return files


def _entries(file: Path) -> Iterator[PlacedEntry]:
    name = "standard input" if str(file) == "-" else str(file)
    with sys.stdin.buffer if str(file) == "-" else file.open("rb") as stream:
        content = stream.read(APPLY_FILE_BYTES_MAX + 1)
    if len(content) > APPLY_FILE_BYTES_MAX:
        raise _refused(f"{name} is larger than {APPLY_FILE_BYTES_MAX} bytes")
    try:
        documents = [(document, lines) for document, lines in parse_documents(content) if document]
    except YamlProblem as problem:
        raise _refused(f"{name}{problem.where and ', '}{problem.where}: {problem.reason}") from None
    if not documents:  # A failed generator may leave an empty file, and --prune would delete everything.
        raise _refused(f"{name} is empty")
    for document, lines in documents:
        try:
            for section, entry, path in _of_document(document):
                yield PlacedEntry(section, entry, f"{name}, line {lines[path]}", file.parent)
        except EntryFault as fault:
            known = (fault.path[:length] for length in range(len(fault.path), 0, -1))
            line = next((lines[path] for path in known if path in lines), min(lines.values()))
            raise _refused(f"{name}, line {line}: {fault.reason}") from None


def _of_document(document: dict[str, Any]) -> Iterator[tuple[str, FileEntry, KeyPath]]:
    if "apiVersion" in document or "kind" in document:
        version, kind = document.pop("apiVersion", None), str(document.pop("kind", ""))
        if version != API_VERSION:
            raise EntryFault(("apiVersion",), f"a document with a kind has the apiVersion {API_VERSION}")
        if kind not in DOCUMENTS:
            raise EntryFault(("kind",), _unknown("kind", kind, list(DOCUMENTS)))
        shape, section, translated = DOCUMENTS[kind]
        checked = _converted(document, shape, ())
        try:
            yield section, translated(checked), ("kind",)
        except ValueError as error:
            raise EntryFault(("spec",), str(error)) from None
        return
    for section, items in document.items():
        if section not in SECTIONS:
            raise EntryFault((section,), no_such("key", section, SECTIONS))
        if not isinstance(items, list):
            raise EntryFault((section,), f"{section} needs a list; `{section}: []` is an empty one")
        for number, item in enumerate(items):
            yield section, _converted(item, SECTIONS[section].entry, (section, number)), (section, number)


def _converted(item: Any, shape: type[FileEntry], path: KeyPath) -> FileEntry:
    _check_keys(item, inspect.type_info(shape), path)
    try:
        return convert(item, shape, strict=False)
    except ValidationError as error:
        reason, _, place = str(error).partition(" - at `$")
        steps = [int(each) if each.isdigit() else each for each in re.findall(r"\w+", place)]
        if re.match("Expected `str.*got `(bool|null)`", reason):
            reason = "a text is needed; true, false and null are texts only in quotes"
        reason = reason.replace("Object missing required field", "it lacks").replace("`", "")
        raise EntryFault((*path, *steps), f"{'.'.join(map(str, (*path[:1], *steps)))}: {reason}") from None


def _check_keys(value: Any, shape: inspect.Type, path: KeyPath) -> None:
    if isinstance(shape, inspect.UnionType):
        for each in shape.types:
            _check_keys(value, each, path)
    elif isinstance(shape, inspect.ListType) and isinstance(value, list):
        for number, item in enumerate(value):
            _check_keys(item, shape.item_type, (*path, number))
    elif isinstance(shape, inspect.StructType) and isinstance(value, dict):
        fields = {field.name: field.type for field in shape.fields}
        for key, item in value.items():
            if key not in fields:
                raise EntryFault((*path, key), _unknown("key", key, list(fields)))
            if item is None:  # Null is ambiguous: it could mean "unset" or "leave unchanged".
                raise EntryFault((*path, key), f"{key} has no value: give one, or leave the key out")
            _check_keys(item, fields[key], (*path, key))


def _unknown(what: str, name: str, known: list[str]) -> str:
    return (
        f"{name} has no meaning here: {NO_MEANING[name]}"
        if name in NO_MEANING
        else no_such(what, name, known)
    )


def _refused(reason: str) -> CommandFailed:
    return CommandFailed(reason, "nothing was changed", Exit.REFUSED)
