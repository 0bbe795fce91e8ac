"""The syntax of properties files, as `java.util.Properties` reads them, and of a JAAS line. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

_BLANKS = " \t\f"
_LINE_END = re.compile(r"\r\n|\r|\n")
_PAIR = re.compile(r"((?:[^\\=: \t\f]|\\.)*)[ \t\f]*([=:]?)(.*)", re.DOTALL)
_BLANKS_AFTER_CONTINUATION = re.compile(r"(?<=[ \t]\\)[ \t]+$")
_ESCAPE = re.compile(r"\\(?:u([0-9A-Fa-f]{4})|(.))", re.DOTALL)
_CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}

_JAAS_VALUE = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[^\s=;"']+"""
_JAAS_TOKEN = re.compile(rf"(?:\s|//[^\n]*|/\*.*?\*/)*+({_JAAS_VALUE}|[=;]|\Z)", re.DOTALL)
_JAAS_LOGIN = re.compile(rf"""\b(username|password|tokenauth)\s*=\s*([^\s;"']+|{_JAAS_VALUE})""")
_JAAS_ESCAPE = re.compile(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))", re.DOTALL)
_JAAS_CONTROLS = {**_CONTROLS, "a": "\a", "b": "\b", "v": "\v"}
_JAAS_FLAGS = ("required", "requisite", "sufficient", "optional")


class Property(NamedTuple):
    """One setting of a properties file.

    `written` is its raw value, with the backslash escapes that Java resolves and librdkafka does not. It is
    None if the line has only a name.
    """

    line: int
    name: str
    written: str | None

    def unescaped(self) -> str:
        """The value as Kafka's Java client takes it, which trims it. Raises ValueError."""
        return _unescaped(self.written or "", self.line).strip(_BLANKS + "\r\n")


class LoginModule(NamedTuple):
    """What `sasl.jaas.config` says. `name` is the class without its package."""

    name: str
    options: dict[str, str]


def properties(text: str) -> Iterator[Property]:
    """Parses a properties file, and returns its settings in order.

    Raises ValueError, whose message has a line number but none of the file's text.
    """
    for number, line in _logical_lines(text):
        pair = _PAIR.fullmatch(line)
        assert pair is not None  # A logical line does not end in a single backslash.
        name, separator, value = pair.groups()
        yield Property(
            number, _unescaped(name, number), value.lstrip(_BLANKS) if separator or value else None
        )


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Lines joined with their continuations, each with the number of its first; no comments."""
    begun, first = "", 0
    for number, line in enumerate([*_LINE_END.split(text), ""], 1):
        line = _BLANKS_AFTER_CONTINUATION.sub("", line.lstrip(_BLANKS))  # Invisible in an editor.
        if not begun:
            if not line or line[0] in "#!":
                continue
            first = number
        if (len(line) - len(line.rstrip("\\"))) % 2:
            begun += line[:-1]
        else:
            yield first, begun + line
            begun = ""


def _unescaped(text: str, line: int) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[2] == "u":
            raise UnicodeError
        return chr(int(escape[1], 16)) if escape[1] else _CONTROLS.get(escape[2], escape[2])

    try:
        # Java writes a character beyond the first 65,536 as two escapes.
        return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError:
        raise ValueError(
            f"line {line}: \\u must begin the code of a character: write a backslash as \\\\"
        ) from None


def login_module(text: str) -> LoginModule | None:
    """The one module of a JAAS line, or None if the line is not of that form."""
    tokens, position = [], 0
    while (token := _JAAS_TOKEN.match(text, position)) and token[1]:
        tokens.append(token[1])
        position = token.end()
    if tokens[-1:] == [";"]:
        tokens.pop()
    if token is None or len(tokens) % 3 != 2 or tokens[1].lower() not in _JAAS_FLAGS or ";" in tokens:
        return None
    if any(equals != "=" for equals in tokens[3::3]):
        return None
    options = zip(map(_unquoted, tokens[2::3]), map(_unquoted, tokens[4::3]), strict=True)
    return LoginModule(tokens[0].rpartition(".")[2], dict(options))


def loose_login(text: str) -> LoginModule | None:
    """Extracts the user and the password from a malformed `sasl.jaas.config` value that Java would refuse,
    such as one in quotes or with commas."""
    options = {name: _unquoted(value) for name, value in _JAAS_LOGIN.findall(text)}
    return LoginModule("", options) if options.keys() >= {"username", "password"} else None


def _unquoted(token: str) -> str:
    if token[0] not in "\"'":
        return token
    return _JAAS_ESCAPE.sub(
        lambda escape: chr(int(escape[1], 8)) if escape[1] else _JAAS_CONTROLS.get(escape[2], escape[2]),
        token[1:-1],
    )
