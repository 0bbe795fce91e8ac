"""Names and patterns of tables, as the configuration, the stored position and messages write them. Pure.

A name is `SCHEMA.TABLE`, or `TABLE` in `public`, and is case-sensitive. A part in double quotes is literal,
as in SQL. Outside quotes, `*` stands for any characters and `?` for one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cache

NAME_BYTES_MAX = 63
"""PostgreSQL truncates longer names, which could then refer to a different object."""

_PART = r'"(?:[^"\0]|"")+"|[^".\0]+'
_NAME = re.compile(rf"(?:({_PART})\.)?({_PART})")


def name_of(schema: str, table: str) -> str:
    """Returns the canonical spelling of a table's name, with quotes only where they are needed."""
    return ".".join(quoted(part) if re.search(r'[".*?]', part) else part for part in (schema, table))


def quoted(part: str) -> str:
    return '"' + part.replace('"', '""') + '"'


def parts_of(name: str) -> tuple[str, str]:
    """Splits a table's name into its unquoted schema and table. Raises ValueError if it is malformed."""
    schema, table = map(_unquoted, _split_name(name))
    return schema, table


def is_pattern(name: str) -> bool:
    """Whether a table name has a wildcard outside quotes. Raises ValueError if it is malformed."""
    return any(part[0] != '"' and re.search("[*?]", part) for part in _split_name(name))


def matches(patterns: Iterable[str], name: str) -> bool:
    """Whether one of these names or patterns selects the table."""
    joined = "\0".join(parts_of(name))
    return any(_compile_pattern(pattern).fullmatch(joined) for pattern in patterns)


@cache
def _compile_pattern(pattern: str) -> re.Pattern[str]:
    return re.compile(
        "\0".join(
            re.escape(_unquoted(part))
            if part[0] == '"'
            else "".join({"*": ".*", "?": "."}.get(letter) or re.escape(letter) for letter in part)
            for part in _split_name(pattern)
        ),
        re.DOTALL,
    )


def _split_name(name: str) -> tuple[str, str]:
    found = _NAME.fullmatch(name)
    if found is None or any(len(_unquoted(part)) > NAME_BYTES_MAX for part in found.groups() if part):
        raise ValueError(
            f"{name!r} is not a valid name of a table: write TABLE or SCHEMA.TABLE with at most "
            f"{NAME_BYTES_MAX} characters each, and put a part that has a dot or a quote in double quotes, "
            "as in SQL"
        )
    return found[1] or "public", found[2]


def _unquoted(part: str) -> str:
    return part[1:-1].replace('""', '"') if part[0] == '"' else part
