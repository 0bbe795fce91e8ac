"""Runs Protobuf's own compiler on texts.

The compiler is C++ that reads files, writes to the standard error and aborts when a check fails. So it runs
in a process of its own, with limits, in a temporary folder. Every import is replaced by a number first: the
compiler never sees a name that a client chose, and cannot be made to open another file.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, MutableSequence
from pathlib import Path
from typing import Final

import grpc_tools  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

from rivven.schemas.protobuf.built_in_files import (
    CONFLUENT_FILES,
    GOOGLE_FILES,
    META_FILE,
    compiler_files,
    google_file,
)
from rivven.schemas.schema import NESTING_MAX, InvalidSchema

COMPILER_SECONDS_MAX: Final = 5
"""Limit (Protobuf): processor time of one run of the compiler, in s. Refusal: 42201."""

COMPILER_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Limit (Protobuf): memory of one run of the compiler, in bytes. Refusal: 42201."""

COMPILED_BYTES_MAX: Final = 2 * 1024 * 1024
"""The size limit of a schema together with all that it imports.

Limit (Protobuf): a schema with all that it imports, in bytes. Refusal: 42201.
"""
FULL_NAME_CHARACTERS_MAX: Final = 1024
"""The length limit of a full name. Descriptors repeat it per use, so a short text could fill the memory.

Limit (Protobuf): a fully qualified name, in characters. Refusal: 42201.
"""
_DESCRIPTORS_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit (Protobuf): output of one run of the compiler, in bytes. Refusal: 42201."""

_WAIT_SECONDS: Final = 60

_PROGRAM: Final = """
import resource, sys
seconds, size, libraries, *arguments = sys.argv[1:]
for kind, most in (resource.RLIMIT_CPU, seconds), (resource.RLIMIT_AS, size), (resource.RLIMIT_CORE, 0):
    try:
        resource.setrlimit(kind, (int(most), int(most)))
    except (ValueError, OSError):  # The limit is lower already, or the system has none of this kind.
        pass
sys.path.append(libraries)
from grpc_tools._protoc_compiler import run_main
sys.exit(run_main([each.encode() for each in arguments]))
"""

# A text or comment without an end is one token too, so that no part of the source is searched twice.
_TOKEN: Final = re.compile(
    r"""//[^\n]*|/\*.*?(?:\*/|\Z)|"(?:[^"\\\n]|\\.)*+"?|'(?:[^'\\\n]|\\.)*+'?|\w+|\S""", re.DOTALL | re.ASCII
)
_LONG_NAME: Final = f"a full name has at most {FULL_NAME_CHARACTERS_MAX} characters"
_QUOTES: Final = ('"', "'")
_NUMBERED: Final = re.compile(r"rivven-(\d+)\.proto")
# Java's clients write a map as a message with the option map_entry, which the compiler refuses in a text.
# Such a message passes the compiler with this reserved name, and gets its option afterwards.
_MAP_ENTRY: Final = "rivven_map_entry"


def compile_file(name: str, texts: Mapping[str, str]) -> list[FileDescriptorProto]:
    """Compile the file `name`. Returns the descriptors of all its imports, followed by its own."""
    names = [name]
    texts = {**compiler_files(), **texts}  # A reference of the same name comes first.
    google: dict[str, FileDescriptorProto] = {}

    def placeholder_name(imported: str) -> str:
        if imported in GOOGLE_FILES:
            google[imported] = google_file(imported)
            for each in google[imported].dependency:
                placeholder_name(each)
            return imported
        if imported not in texts and imported not in CONFLUENT_FILES:
            raise InvalidSchema(f"the import {imported[:200]!r} is not among the references")
        if imported not in names:
            names.append(imported)
            if sum(len(texts.get(each, "")) for each in names) > COMPILED_BYTES_MAX:
                raise InvalidSchema(f"a schema and its imports may have at most {COMPILED_BYTES_MAX} bytes")
        return f"rivven-{names.index(imported)}.proto"

    def restore_file_names(text: str) -> str:
        return _NUMBERED.sub(lambda found: dict(enumerate(names)).get(int(found[1][:9]), found[0]), text)

    # The list of names grows while the texts are prepared.
    prepared = [
        _rewrite_for_compiler(CONFLUENT_FILES.get(each) or texts[each], placeholder_name) for each in names
    ]
    try:
        made = _run_compiler(prepared, FileDescriptorSet(file=google.values()).SerializeToString())
    except InvalidSchema as error:
        raise InvalidSchema(restore_file_names(str(error).replace("rivven-0.proto:", "line "))) from None
    files = list(FileDescriptorSet.FromString(made).file)
    for file in files:
        _check_names(file.message_type, len(file.package))
        file.name = restore_file_names(file.name)
        file.dependency[:] = [restore_file_names(each) for each in file.dependency]
        file.option_dependency[:] = [restore_file_names(each) for each in file.option_dependency]
        for message in messages_in(file.message_type):
            if _MAP_ENTRY in message.reserved_name:
                _make_map_entry(message)
    return files


def _check_names(messages: MutableSequence[DescriptorProto], outer: int) -> None:
    for message in messages:
        if (size := outer + 1 + len(message.name)) > FULL_NAME_CHARACTERS_MAX:
            raise InvalidSchema(_LONG_NAME)
        _check_names(message.nested_type, size)


def _make_map_entry(message: DescriptorProto) -> None:
    fields = sorted(message.field, key=lambda each: each.number)
    plain = all(each.label == each.LABEL_OPTIONAL and each.type != each.TYPE_GROUP for each in fields)
    if [each.number for each in fields] != [1, 2] or not plain or fields[0].type_name:
        raise InvalidSchema(
            f"{message.name} is not a valid map entry: it needs a scalar key = 1 and a value = 2"
        )
    message.reserved_name.remove(_MAP_ENTRY)
    message.options.map_entry = True


def messages_in(messages: MutableSequence[DescriptorProto]) -> Iterator[DescriptorProto]:
    """Yields these Protobuf message descriptors and, recursively, all that are nested in them."""
    for message in messages:
        yield message
        yield from messages_in(message.nested_type)


def _rewrite_for_compiler(text: str, stand_in: Callable[[str], str]) -> str:
    """Rewrite imports and `map_entry` options for the compiler, without changing line numbers."""
    tokens = [found for found in _TOKEN.finditer(text) if not found[0].startswith(("//", "/*"))]
    words = [found[0] for found in tokens] + [""] * 4
    changes: dict[int, str] = {}
    imports, depth, has_meta = set(), 0, False
    for at, word in enumerate(words):
        if word in ("{", "[", "<"):
            depth += 1
            if depth > NESTING_MAX:
                raise InvalidSchema(f"the schema is nested deeper than {NESTING_MAX} levels")
        elif word in ("}", "]", ">"):
            depth = max(depth - 1, 0)
        elif len(word) > FULL_NAME_CHARACTERS_MAX and not word.startswith(_QUOTES):
            raise InvalidSchema(_LONG_NAME)
        elif word == "import":
            path = at + 1 + (words[at + 1] in ("public", "weak", "option"))
            if words[path].startswith(_QUOTES):
                if words[path + 1].startswith(_QUOTES):
                    raise InvalidSchema("the name of an import must be a single string literal")
                imports.add(words[path][1:-1])
                changes[path] = f'"{stand_in(words[path][1:-1])}"'
        elif word == "option" and words[at + 1 : at + 4] == ["map_entry", "=", "true"]:
            changes.update({at: "reserved", at + 1: f'"{_MAP_ENTRY}"', at + 2: "", at + 3: ""})
        elif word == "confluent" and words[at + 2].endswith("_meta") and words[at + 3] == ")":
            has_meta = True
    parts, done = [], 0
    for at, word in sorted(changes.items()):
        parts += [text[done : tokens[at].start()], word]
        done = tokens[at].end()
    parts.append(text[done:])
    if has_meta and META_FILE not in imports:  # Confluent's registry knows these options without the import.
        parts.append(f'\nimport "{stand_in(META_FILE)}";')
    return "".join(parts)


def _run_compiler(texts: list[str], given: bytes) -> bytes:
    libraries = str(Path(grpc_tools.__file__).parent.parent)
    limits = [str(COMPILER_SECONDS_MAX), str(COMPILER_BYTES_MAX)]
    command = [sys.executable, "-I", "-S", "-c", _PROGRAM, *limits, libraries, "protoc", "-I.", "-omade"]
    command += ["--descriptor_set_in=given", "--include_imports", "--retain_options", "rivven-0.proto"]
    with tempfile.TemporaryDirectory(prefix="rivven-protoc-") as name:
        folder = Path(name)
        (folder / "given").write_bytes(given)
        for number, text in enumerate(texts):
            (folder / f"rivven-{number}.proto").write_bytes(text.encode())
        with (folder / "said").open("w+b") as said:
            try:
                status = subprocess.call(  # noqa: S603 - no part of the command comes from a client
                    command,
                    cwd=folder,
                    stdin=subprocess.DEVNULL,
                    stdout=said,
                    stderr=said,
                    timeout=_WAIT_SECONDS,
                )
            except subprocess.TimeoutExpired:
                status = -1
            said.seek(0)
            lines = said.read(64 * 1024).decode(errors="replace").splitlines()
        if status == 0 and (folder / "made").stat().st_size <= _DESCRIPTORS_BYTES_MAX:
            return (folder / "made").read_bytes()
    faults = [line[:300] for line in lines if _NUMBERED.match(line) and ": warning:" not in line]
    if status != 1 or not faults:
        raise InvalidSchema(
            f"the Protobuf compiler gave up on this schema: it is limited to {COMPILER_SECONDS_MAX} s "
            f"and {COMPILER_BYTES_MAX >> 20} MiB of memory"
        )
    raise InvalidSchema(" ".join(faults[:3]))
