"""The options of `rivven erase` that name the people to erase, and the files of identifiers that they
read."""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from rivven_cli.exits import CommandFailed, Exit
from rivven_client.erasure.people import People
from rivven_client.failures import WrongArgument

if TYPE_CHECKING:
    from rivven_client.payloads import Payloads

Command = TypeVar("Command", bound=Callable[..., Any])

LIST_BYTES_MAX = 32 << 20
_AROUND = re.compile(r"^[\s\ufeff\u200b\u200e\u200f]+|[\s\ufeff\u200b\u200e\u200f\x1a,;]+$")
_QUOTED = re.compile(r"""=?"((?:[^"]|"")*)"|'([^']*)'""")
_DOUBTS = {
    r".*[,;\t|].*": "has several columns; keep only that of the identifiers",
    r"-?\d+[.,]0+|\d([.,]\d+)?E\+\d+": "is a number as a spreadsheet changes it; save the column as text",
    r"null|none|nil|nan|n/a|#n/a|undefined|\\N|-+": "stands for no value, and would match other people",
    r"""["'].*|.*\"""": "has one quotation mark",
}
_OPTIONS = (
    click.option("--key", "keys", multiple=True, metavar="ID", help="The record's key."),
    click.option("--header", "headers", multiple=True, metavar="NAME=ID", help="A header."),
    click.option(
        "--field", "fields", multiple=True, metavar="PATH=ID", help="A field of the value: customer.id=4711."
    ),
    click.option("--key-field", "key_fields", multiple=True, metavar="PATH=ID", help="A field of the key."),
    click.option(
        "--keyring",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        metavar="FILE",
        help="The keyring that opens sealed payloads.",
    ),
    click.option(
        "--context", default="", metavar="NAME", help="The context of the registry that has the schemas."
    ),
)


def people_options(command: Command) -> Command:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def people_of(
    keys: Sequence[str], headers: Sequence[str], fields: Sequence[str], key_fields: Sequence[str]
) -> People | None:
    """Returns the people that the options name, or None if there are no such options.

    Raises UsageError, which quotes no identifier.
    """
    read = cache(_listed)  # Several options may name standard input.

    def identifiers(given: str) -> list[str]:
        if given.startswith("@") and not given.startswith("@@"):
            return read(given[1:])
        return [given.removeprefix("@")]  # "@@" stands for a literal "@".

    def by_name(option: str, pairs: Sequence[str]) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for name, equals, given in (pair.partition("=") for pair in pairs):
            if not equals:
                raise click.UsageError(f"{option} takes NAME=ID, or NAME=@FILE for a list.")
            found.setdefault(name.strip(), []).extend(identifiers(given))
        return found

    if not (keys or headers or fields or key_fields):
        return None
    try:
        return People(
            keys=[each for given in keys for each in identifiers(given)],
            headers=by_name("--header", headers),
            fields=by_name("--field", fields),
            key_fields=by_name("--key-field", key_fields),
        )
    except WrongArgument as error:
        raise click.UsageError(f"{error.reason}.") from None


def payloads_of(keyring: Path | None, topics: Sequence[str]) -> Payloads | None:
    if keyring is None:
        return None
    from rivven_client.payloads import Payloads
    from rivven_keys.keyring_file import keyring_at

    return Payloads(keyring_at(keyring), plain=topics)  # The search takes whatever fields were sealed.


def _listed(name: str) -> list[str]:
    try:
        if name == "-":
            content = sys.stdin.buffer.read(LIST_BYTES_MAX + 1)
        else:
            with Path(name).expanduser().open("rb") as file:
                content = file.read(LIST_BYTES_MAX + 1)
    except OSError as error:
        hint = "@ names a file with a list; write @@ for an identifier that begins with @"
        raise CommandFailed(f"{name}: {error.strerror}", hint, Exit.NOT_FOUND) from None
    return identifiers_in(content, "standard input" if name == "-" else name)


def identifiers_in(content: bytes, name: str) -> list[str]:
    """Reads a file that lists people to erase, with one identifier on each line.

    Raises UsageError for a line that may not be meant as an identifier, unless it is quoted.
    """
    if len(content) > LIST_BYTES_MAX:
        raise click.UsageError(f"{name} is larger than {LIST_BYTES_MAX >> 20} MiB.")
    # UTF-32 is tested first, because its little-endian byte order mark begins with that of UTF-16.
    wide = "utf-32" if content.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)) else "utf-16"
    marked = wide == "utf-32" or content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = content.decode(wide if marked else "utf-8")
    except UnicodeDecodeError:
        text = "\0"
    # UTF-16 without a byte order mark can decode as UTF-8 with NULs, and would then match nobody.
    if "\0" in text:
        raise click.UsageError(
            f"{name} is not UTF-8: save it as UTF-8 text, with one identifier on each line."
        )
    found = []
    for number, line in enumerate(text.splitlines(), 1):
        line = _AROUND.sub("", line)
        if quoted := _QUOTED.fullmatch(line):
            line = quoted[2] or (quoted[1] or "").replace('""', '"')
        elif doubt := next((why for form, why in _DOUBTS.items() if re.fullmatch(form, line, re.I)), None):
            raise click.UsageError(
                f"{name}: line {number} {doubt}. If it is an identifier, put it in quotes."
            )
        if line.strip():
            found.append(line)
    if not found:
        raise click.UsageError(f"{name} has no identifier.")
    return found
