"""Keeps a test away from the brokers that its user connects to by default.

A client without arguments takes the default profile, or else the login of the development server. After
`rivven setup --use` that is production. So these are not found while anybody *holds* them: a test with a test
broker, a fixture of such a test while it is set up, or a test broker that outlives its test.

Only what was there before the first test is hidden, unless it names a test broker. A profile that a test
names, and the files and variables that it makes itself, work as they do outside tests.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Protocol
from weakref import WeakSet

_NAMING_A_BROKER = ("RIVVEN_PROFILE", "RIVVEN_SERVERS", "RIVVEN_ADMIN_URL")


class _TestBroker(Protocol):
    def is_named_by(self, addresses: str) -> bool: ...


STARTED = WeakSet[_TestBroker]()
"""The test brokers of this process."""


class OwnDefaults:
    """The defaults of the person who runs pytest."""

    def __init__(self, *directories: Path) -> None:
        """`make run` may have been run in one of the `directories`."""
        self._directories = directories
        self._environments: list[dict[str, str]] = []
        self._holders: set[object] = set()
        self._changes: dict[str, tuple[str | None, str | None]] = {}
        """For each variable that is changed: its value before, and while the defaults are hidden."""

    def note_environment(self) -> None:
        """Counts the present variables, and the files that they lead to, as the person's."""
        self._environments.append(dict(os.environ))

    def hold(self, holder: object) -> None:
        """Hides the defaults from this process and its children, until each holder has released them."""
        if not self._holders:
            self._hide()
        self._holders.add(holder)

    def release(self, holder: object) -> None:
        if self._holders == {holder}:
            self._restore()
        self._holders.discard(holder)

    def _hide(self) -> None:
        from rivven_client.profile import IGNORED_DEFAULTS, default_files, ignored_in_this_process

        ignored_in_this_process.update(
            os.path.realpath(file)
            for environment in self._environments
            for directory in self._directories
            for file in default_files(environment, directory)
        )
        inherited = os.environ.get(IGNORED_DEFAULTS, "").splitlines()
        values: dict[str, str | None] = {name: None for name in _NAMING_A_BROKER if self._is_own(name)}
        values[IGNORED_DEFAULTS] = "\n".join([*inherited, *ignored_in_this_process])
        self._changes = {name: (os.environ.get(name), value) for name, value in values.items()}
        for name, value in values.items():
            _set_variable(name, value)

    def _is_own(self, name: str) -> bool:
        value = os.environ.get(name)
        if value is None or any(broker.is_named_by(value) for broker in STARTED):
            return False
        return any(environment.get(name) == value for environment in self._environments)

    def _restore(self) -> None:
        from rivven_client.profile import ignored_in_this_process

        ignored_in_this_process.clear()
        for name, (before, hidden) in self._changes.items():
            if os.environ.get(name) == hidden:  # Otherwise a fixture has set it, and still needs it.
                _set_variable(name, before)


def _set_variable(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
