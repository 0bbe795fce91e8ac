"""Finds an implementation by its configured name, first among the built-in ones and then in entry points.

A name that is built in cannot be taken over by an installed package. Failures are raised at start-up, in one
line that says what to install or which names exist. It must not be used while serving requests.
"""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Mapping
from importlib.metadata import Distribution, distributions, entry_points
from typing import Any, NamedTuple

from rivven.core.start_failures import ExitCode, StartFailed
from rivven.telemetry.redaction import redact_text
from rivven_shared.extras import PACKAGES, MissingExtra, how_to_install

__all__ = [
    "PACKAGES",
    "BadPlugin",
    "Extensions",
    "InstalledPlugin",
    "UnknownExtension",
    "describe_error",
    "how_to_install",
    "installed_plugins",
]


class UnknownExtension(Exception):
    """No implementation of that name, or none that can be loaded; one line for the operator."""

    def as_start_failure(self, key: str, hint: str) -> StartFailed:
        """`key` is the setting that names the implementation."""
        return StartFailed(f"{key}: {self}", hint, ExitCode.CONFIG)


class BadPlugin(UnknownExtension):
    """A plug-in was found, but cannot be used with its settings. The line begins with their key."""

    def as_start_failure(self, key: str, hint: str) -> StartFailed:
        return StartFailed(str(self), "see docs/reference/plugins.md", ExitCode.CONFIG)


class InstalledPlugin(NamedTuple):
    """An entry point that a package has registered for the broker."""

    group: str
    name: str
    target: str

    def __str__(self) -> str:
        # The log would take `API-KEY = ...` and `api_key:ApiKey` for secrets, and hide what follows.
        return f"{self.name} ({self.target.replace(':', '.')}) in {self.group}"


def installed_plugins() -> list[InstalledPlugin]:
    """Returns the entry points of all groups that begin with "rivven", even misspelt. It imports none."""
    found = set()
    for distribution in distributions():
        # Most packages have none of ours, and a damaged file of theirs must not stop the broker.
        if "[rivven" in _entry_points_text(distribution).lower():
            points = (each for each in distribution.entry_points if each.group.lower().startswith("rivven"))
            found |= {InstalledPlugin(point.group, point.name, point.value) for point in points}
    return sorted(found)


def _entry_points_text(distribution: Distribution) -> str:
    try:
        return distribution.read_text("entry_points.txt") or ""
    except OSError, ValueError:
        return ""


def describe_error(error: BaseException) -> str:
    """Returns an exception of a plug-in as one line without secrets."""
    return " ".join(redact_text(f"{type(error).__name__}: {error}").split()).removesuffix(":")


class Extensions:
    """The implementations of one extension point.

    `built_in` maps a name to ``module:attribute``; `extras` maps a name to the extra of the distribution that
    brings its optional packages; other names are looked up in the entry point group `group`. With
    `upper_case`, the configuration has names in upper case, however a package has registered them.
    """

    def __init__(
        self,
        group: str,
        built_in: Mapping[str, str],
        extras: Mapping[str, str] | None = None,
        *,
        upper_case: bool = False,
    ) -> None:
        self.group = group
        self._built_in = dict(built_in)
        self._extras = dict(extras or {})
        self._upper_case = upper_case

    def is_built_in(self, name: str) -> bool:
        return name in self._built_in

    def selected_as(self, registered: str) -> str:
        """Returns the name by which the configuration selects an entry point."""
        return registered.upper() if self._upper_case else registered

    def names(self) -> list[str]:
        """Every name that can be loaded, built-in ones first."""
        installed = sorted(self.selected_as(point.name) for point in entry_points(group=self.group))
        return list(dict.fromkeys((*self._built_in, *installed)))

    def load(self, name: str) -> Any:
        """The object registered under `name`; raises UnknownExtension."""
        target = self._built_in.get(name) or self._installed(name)
        module_name, _, attribute = target.partition(":")
        try:
            found: Any = importlib.import_module(module_name)
        except MissingExtra as error:
            raise UnknownExtension(
                f"the {self.group} extension {name!r} cannot be loaded: {error}"
            ) from error
        except ImportError as error:
            extra = self._extras.get(name)
            hint = how_to_install(extra) if extra else f"{target} cannot be imported"
            raise UnknownExtension(
                f"the {self.group} extension {name!r} cannot be loaded: {error}; {hint}"
            ) from error
        except (Exception, SystemExit) as error:
            raise UnknownExtension(
                f"the {self.group} extension {name!r} cannot be loaded: importing {module_name} raises"
                f" {describe_error(error)}"
            ) from error
        try:
            for part in attribute.split("."):
                found = getattr(found, part)
        except AttributeError as error:
            raise UnknownExtension(
                f"{self.group} {name!r}: its implementation {target} does not exist"
            ) from error
        if not callable(found):
            raise UnknownExtension(f"{self.group} {name!r}: {target} is neither a class nor a function")
        return found

    def _installed(self, name: str) -> str:
        points = {point.value for point in entry_points(group=self.group, name=name)}
        if not points and self._upper_case:
            points = {point.value for point in entry_points(group=self.group) if point.name.upper() == name}
        if len(points) > 1:
            raise UnknownExtension(f"{self.group} {name!r} is registered twice: {sorted(points)}")
        if points:
            return points.pop()
        known = self.names()
        near = difflib.get_close_matches(name, known, n=1)
        hint = f"did you mean {near[0]!r}?" if near else f"known: {', '.join(known)}"
        raise UnknownExtension(f"{self.group} {name!r} is not known; {hint}")
