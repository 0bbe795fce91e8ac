"""Keeps a test away from the brokers that its user connects to by default.

A client without arguments takes the default profile, or else the login of the development server. After
`rivven setup --use` that is production. So while a test has a test broker, these are not found.

Only what was there when pytest started is hidden: it cannot name a test broker, whose port is random. A
profile that the test names, and the files and variables that it makes itself, work as they do outside tests.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

_NAMING_A_BROKER = ("RIVVEN_PROFILE", "RIVVEN_SERVERS", "RIVVEN_ADMIN_URL")


class OwnDefaults:
    """The defaults of the person who runs pytest."""

    def __init__(self, *directories: Path) -> None:
        """`make run` may have been run in one of the `directories`."""
        self._inherited = dict(os.environ)
        self._directories = directories
        self._before: dict[str, str | None] = {}
        """The former values of the variables that `hide` has changed."""

    def hide(self) -> None:
        """Hides them from this process and its children, until `restore`."""
        from rivven_client.profile import IGNORED_DEFAULTS, default_files

        if self._before:
            return
        files = [file for each in self._directories for file in default_files(self._inherited, each)]
        ignored = [*os.environ.get(IGNORED_DEFAULTS, "").splitlines(), *map(os.path.realpath, files)]
        changes: dict[str, str | None] = {IGNORED_DEFAULTS: "\n".join(ignored)}
        for name in _NAMING_A_BROKER:
            if name in os.environ and os.environ[name] == self._inherited.get(name):
                changes[name] = None
        self._before = {name: os.environ.get(name) for name in changes}
        _set_variables(changes)

    def restore(self) -> None:
        _set_variables(self._before)
        self._before = {}


def _set_variables(values: Mapping[str, str | None]) -> None:
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
