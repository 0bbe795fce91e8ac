"""Decides what in the text of a password, token or key file is the secret. Final line breaks never are.

| the secret is | a byte-order mark is | a second line is |
|---|---|---|
| a password that is being set | left out | refused |
| a password or token in use | left out | kept, because the password may have been set with it |
| anything else | kept, because keys and stored data may depend on it | kept |

Both get a warning, once for each file.
"""

from __future__ import annotations

from functools import lru_cache

_MARK = "\ufeff"
_DOCUMENTS = ("{", "-----BEGIN")
"""How JSON and PEM begin, in which several lines are usual."""


def new_password_in(text: str, file: object) -> str:
    """Returns the password to set. Raises ValueError."""
    if _has_second_line(text):
        raise ValueError(f"{file} has more than one line: leave only the password in it")
    return password_in(text, file)


def password_in(text: str, file: object) -> str:
    """Returns a password or token that is in use."""
    if text.startswith(_MARK):
        _warn(f"{file} begins with a byte-order mark, which is not taken as part of the password or token")
    return secret_in(text.removeprefix(_MARK), file)


def secret_in(text: str, file: object) -> str:
    """Returns a secret of which no character may change."""
    if text.startswith(_MARK):
        _warn(f"{file} begins with a byte-order mark, which is part of the secret")
    if _has_second_line(text) and not text.lstrip().startswith(_DOCUMENTS):
        _warn(f"{file} has more than one line, and all of them are part of the secret")
    return text.rstrip("\r\n")


def _has_second_line(text: str) -> bool:
    return not {"\r", "\n"}.isdisjoint(text.rstrip("\r\n"))


@lru_cache(maxsize=1_000)
def _warn(message: str) -> None:
    import logging  # Most commands start without it.

    logging.getLogger("rivven").warning("%s", message)
