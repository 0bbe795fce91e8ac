"""Parses the YAML users file into `FileUser`s, or reports every problem with its line and key.

    users:
      alice:
        password_hash: $scram-sha-256$...   # or a list; also $scram-sha-512$ and $argon2id$
        # or: password_file: /run/secrets/alice
        roles: [producer]
        groups: [payments]
        enabled: true

Strict: an unknown key or a hash that cannot be checked refuses the whole file, so that a typing error never
removes or opens anything. No error repeats a hash. It must not touch the disk.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from rivven.config.strict_yaml import KeyPath, YamlProblem, parse_mapping_with_lines
from rivven.config.units import parse_boolean_word
from rivven.identity.password_verifiers import Argon2Password
from rivven.identity.users import FileUser, check_user_name
from rivven.protocol.scram import ScramVerifier, parse_verifier

HASHES_PER_USER_MAX = 4
"""The most password hashes per user. Both SCRAM mechanisms and Argon2id may have one each.

Limit (Files read while running): password hashes of one user in the users file. Refusal: at start: exit code
3; later: the last valid content stays in force, the log says why.
"""

NAMES_PER_USER_MAX = 100
"""The most roles or groups per user. Every authorization decision looks up each of them.

Limit (Files read while running): roles or groups of one user in the users file. Refusal: at start: exit code
3; later: the last valid content stays in force, the log says why.
"""

PROBLEMS_MAX = 20
"""The most problems that one error lists, to keep it readable."""

_KEYS = ("password_hash", "password_file", "roles", "groups", "enabled")


class UsersFileError(Exception):
    """A users file that is refused; the text holds one problem per line, each with file, line and key."""


VerifiersOfFile = Callable[[str, str], tuple[ScramVerifier, ...]]
"""Returns SCRAM verifiers for a user name and the path of its password file. Raises ValueError."""


def parse_users(text: bytes, source: str, of_file: VerifiersOfFile | None = None) -> dict[str, FileUser]:
    """The users a text describes; `source` names it in errors. Raises UsersFileError."""
    try:
        document, lines = parse_mapping_with_lines(text)
    except YamlProblem as problem:
        where = f"{source}: {problem.where}" if problem.where else source
        raise UsersFileError(f"{where}: {problem.reason}") from None
    reading = _Reading(source, lines, of_file)
    users = reading.users(document)
    if reading.problems:
        raise UsersFileError("\n".join(reading.problems[:PROBLEMS_MAX]))
    return users


class _Reading:
    """One pass over the parsed users file, which collects all problems instead of stopping at the first."""

    def __init__(self, source: str, lines: Mapping[KeyPath, int], of_file: VerifiersOfFile | None) -> None:
        self._of_file = of_file
        self._source = source
        self._lines = lines
        self.problems: list[str] = []

    def users(self, document: dict[str, Any]) -> dict[str, FileUser]:
        self._check_known_keys(document, (), ("users",))
        entries = document.get("users")
        if entries is None and "users" in document:
            return {}
        if not isinstance(entries, dict):
            self._refuse(("users",), "must be a mapping of names to users")
            return {}
        return {name: self._parse_user(name, entry) for name, entry in entries.items()}

    def _parse_user(self, name: str, entry: Any) -> FileUser:
        path: KeyPath = ("users", name)
        self._parse_or_report(path, check_user_name, name)
        if not isinstance(entry, dict):
            self._refuse(path, f"must be a mapping with the keys {', '.join(_KEYS)}")
            return FileUser(name)
        self._check_known_keys(entry, path, _KEYS)
        enabled = parse_boolean_word(entry.get("enabled", True))
        if not isinstance(enabled, bool):
            self._refuse((*path, "enabled"), "must be true or false")
        verifiers, passwords = self._parse_hashes(entry.get("password_hash", []), (*path, "password_hash"))
        if "password_file" in entry:
            verifiers = self._read_password_file(name, entry, (*path, "password_file"))
        return FileUser(
            name,
            enabled is True,
            self._parse_names(entry.get("groups", []), (*path, "groups")),
            self._parse_names(entry.get("roles", []), (*path, "roles")),
            verifiers,
            passwords,
        )

    def _read_password_file(
        self, name: str, entry: dict[str, Any], path: KeyPath
    ) -> tuple[ScramVerifier, ...]:
        file = entry["password_file"]
        if "password_hash" in entry or self._of_file is None:
            self._refuse(path, "takes the place of password_hash; give only one of them")
        elif not isinstance(file, str) or not file.startswith("/"):
            self._refuse(path, "must be an absolute path")
        else:
            return self._parse_or_report(path, partial(self._of_file, name), file) or ()
        return ()

    def _parse_hashes(
        self, value: Any, path: KeyPath
    ) -> tuple[tuple[ScramVerifier, ...], tuple[Argon2Password, ...]]:
        texts = [value] if isinstance(value, str) else value
        if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
            self._refuse(path, "must be a hash or a list of hashes; see `rivven auth hash-password`")
            return (), ()
        if len(texts) > HASHES_PER_USER_MAX:
            self._refuse(path, f"at most {HASHES_PER_USER_MAX} hashes")
            return (), ()
        verifiers: list[ScramVerifier] = []
        passwords: list[Argon2Password] = []
        for text in map(str.strip, texts):
            if text.startswith("$argon2"):
                argon = self._parse_or_report(path, Argon2Password, text)
                passwords += [argon] if argon is not None else []
            else:
                scram = self._parse_or_report(path, parse_verifier, text)
                verifiers += [scram] if scram is not None else []
        kinds = [verifier.mechanism for verifier in verifiers]
        if len(passwords) > 1 or len(set(kinds)) < len(kinds):
            self._refuse(path, "one hash of each kind")
        return tuple(verifiers), tuple(passwords)

    def _parse_names(self, value: Any, path: KeyPath) -> tuple[str, ...]:
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            self._refuse(path, "must be a list of names")
            return ()
        if len(value) > NAMES_PER_USER_MAX:
            self._refuse(path, f"at most {NAMES_PER_USER_MAX} names")
        for item in value:
            if not item or item != item.strip() or not item.isprintable() or item == "*":
                self._refuse(path, "a name is printable, has no space at its ends and is not *")
        return tuple(sorted(set(value)))

    def _check_known_keys(self, mapping: dict[str, Any], path: KeyPath, known: tuple[str, ...]) -> None:
        for key in mapping:
            if key not in known:
                near = difflib.get_close_matches(str(key), known, n=1)
                hint = f"; did you mean {near[0]}?" if near else f"; known here: {', '.join(known)}"
                self._refuse((*path, str(key)), f"no such key{hint}")

    def _parse_or_report(self, path: KeyPath, make: Callable[[str], Any], text: str) -> Any:
        try:
            return make(text)
        except ValueError as error:
            self._refuse(path, str(error))
            return None

    def _refuse(self, path: KeyPath, reason: str) -> None:
        line = next(
            (self._lines[path[:end]] for end in range(len(path), 0, -1) if path[:end] in self._lines), 1
        )
        key = ".".join(map(str, path))
        self.problems.append(f"{self._source}: line {line}: {key}: {reason}")
