"""References to secrets: a configuration names where a secret is, never the secret itself.

A reference is `file:PATH` or `env:NAME`. Its repr and every error show the reference only; a literal secret
written in its place is refused without being repeated.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rivven_shared.file_owners import why_failed
from rivven_shared.secret_text import secret_in

SECRET_BYTES_MAX = 65_536  # a password or key file; anything larger is the wrong file
"""The size limit of a file that holds a secret.

Limit (Configuration): file of a secret, in bytes. Refusal: exit code 3; the error names file and key.
"""


class SecretReference:
    """Where a secret is kept; `reveal()` reads it, nothing else ever holds it."""

    __slots__ = ("_location", "_scheme")

    def __init__(self, text: str) -> None:
        scheme, colon, location = text.partition(":")
        if not colon or scheme not in ("file", "env") or not location:
            raise ValueError("the value must be a reference, file:PATH or env:NAME, not the secret itself")
        self._scheme = scheme
        self._location = location

    @property
    def path(self) -> Path | None:
        """The secret's file, which callers may watch; None for an environment variable."""
        return Path(self._location) if self._scheme == "file" else None

    @property
    def _shown(self) -> str:
        """The reference for an error. After a slip such as `env:$SECRET` it is the secret, in base64."""
        return f"{self._scheme}:..." if self._location.endswith("=") else str(self)

    def reveal(self, extract: Callable[[str, object], str] = secret_in) -> str:
        """The secret without a trailing newline; raises ValueError naming the reference when it cannot be
        read. `extract` finds it in a file's text."""
        if self._scheme == "env":
            secret = os.environ.get(self._location)
            if secret is None:
                raise ValueError(f"{self._shown}: the environment has no such variable")
        else:
            secret = extract(self._read(), self._location)
        if not secret:
            raise ValueError(f"{self._shown}: the secret is empty")
        return secret

    def _read(self) -> str:
        try:
            with Path(self._location).open("rb") as file:
                content = file.read(SECRET_BYTES_MAX + 1)
            if len(content) > SECRET_BYTES_MAX:
                raise ValueError(f"{self._shown}: the secret is larger than {SECRET_BYTES_MAX} bytes")
            return content.decode()
        except OSError as error:
            raise ValueError(f"{self._shown}: {why_failed(error)}") from None
        except UnicodeDecodeError:
            raise ValueError(f"{self._shown}: the secret is not UTF-8 text") from None

    def __str__(self) -> str:
        return f"{self._scheme}:{self._location}"

    def __repr__(self) -> str:
        return f"SecretReference({str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SecretReference) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))

    @classmethod
    def __get_pydantic_core_schema__(cls, source: object, handler: object) -> Any:
        """Tell pydantic, if it is installed, how to parse a field of this type."""
        from pydantic_core import core_schema

        return core_schema.no_info_after_validator_function(
            cls,
            core_schema.str_schema(strict=True),
            serialization=core_schema.to_string_ser_schema(),
        )
