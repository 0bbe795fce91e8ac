"""How a case proves a finding: it causes it, sees it in every front, applies the remedy, and sees it go.

A case is a function with `@proves` in a file ``*_cases.py`` of this folder. A front is a subclass of `Front`
in a file ``*_front.py``. Both are found by these names.
"""

from __future__ import annotations

import importlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path

import pytest

from rivven.app.health.discovery import all_checks
from rivven_client.admin import rest
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.registry_findings import OWN_CODES
from tests.cli.in_process import QUICK_LOGINS, quick_broker
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of
from tests.shipped.waiting import until

WAIT_SECONDS = 90


@cache
def registered_codes() -> dict[str, FindingCode]:
    codes = (*OWN_CODES, *(code for check in all_checks() for code in check.codes))
    return {code.name: code for code in codes}


def needs_thorough(name: str) -> bool:
    """Whether only checks that run on request find this code."""
    checks = [check for check in all_checks() if registered_codes()[name] in check.codes]
    return bool(checks) and all(check.on_request for check in checks)


def findings_of(node, account=None, *, thorough=False) -> list[Finding]:
    """What the route tells the operator, or that account."""
    answer = rest.findings(api_of(node, account), query={"thorough": str(thorough).lower()})
    found = [Finding.from_json(item) for item in answer["findings"]]
    assert answer["healthy"] == (not any(each.unhealthy for each in found))
    return found


def _declared(pattern: str) -> list[object]:
    paths = sorted(Path(__file__).parent.glob(pattern))
    modules = [importlib.import_module(f"tests.health.{path.stem}") for path in paths]
    return [each for module in modules for each in vars(module).values()]


# -- cases ---------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Case:
    run: Callable[[Stage], None]
    codes: tuple[str, ...]
    marks: tuple[pytest.MarkDecorator, ...]


def proves(*codes: str, cluster=False, marks=()):
    """Declares the case of these codes. One that starts or uses a cluster says so."""
    all_marks = (*marks, pytest.mark.cluster) if cluster else tuple(marks)
    return lambda run: Case(run, codes, all_marks)


def all_cases() -> list[Case]:
    return [each for each in _declared("*_cases.py") if isinstance(each, Case)]


# -- fronts --------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Site:
    """Where a front looks: the node that it asks, all nodes that run, and whether it asks thoroughly."""

    asked: ShippedBroker
    nodes: list[ShippedBroker]
    thorough: bool


class Front(ABC):
    """One way in which findings reach people. One object serves all cases."""

    missing_tool: str | None = None
    """A program that it needs, and that is not installed."""

    def __init__(self, request: pytest.FixtureRequest) -> None:
        self.request = request
        """That of the test file, for fixtures that last as long."""

    def presents(self, code: FindingCode) -> bool:
        return code.severity is not Severity.OK

    @abstractmethod
    def codes(self, site: Site) -> set[str]:
        """The codes that it shows now."""

    def close(self) -> None:
        return


def all_fronts() -> list[type[Front]]:
    classes = (each for each in _declared("*_front.py") if isinstance(each, type))
    return [each for each in classes if issubclass(each, Front) and each is not Front]


# -- the stage -----------------------------------------------------------------------------------------------


class Shared:
    """The servers that cases share. Each starts at its first use."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._started = {}
        self._stack = ExitStack()

    def get(self, start):
        if start not in self._started:
            self._started[start] = self._stack.enter_context(start(self._directories.mktemp("shared")))
        return self._started[start]

    def end(self, failure: BaseException | None = None) -> None:
        """Ends them all. After a failed case they may be in any state, so the next case gets new ones."""
        self._started.clear()
        self._stack.__exit__(failure and type(failure), failure, failure and failure.__traceback__)


def _three_nodes(directory):
    return ShippedCluster(directory, extra=QUICK_LOGINS)


class Stage:
    """What a case gets. It starts servers of its own in `directory`, with a `with` statement."""

    def __init__(self, case: Case, fronts: list[Front], shared: Shared, request: pytest.FixtureRequest):
        self._case, self._fronts, self._shared = case, fronts, shared
        self.fixture = request.getfixturevalue
        self.seen: set[str] = set()
        self.gone: set[str] = set()

    @cached_property
    def directory(self) -> Path:
        return self.fixture("private_path")

    def shared(self, start):
        """A server for several cases. `start` takes a directory and returns a context manager."""
        return self._shared.get(start)

    @property
    def broker(self) -> ShippedBroker:
        """A single node that cases share."""
        return self.shared(quick_broker)

    @property
    def cluster(self) -> ShippedCluster:
        """Three nodes that cases share. It is whole when a case gets it first, and when the case ends."""
        assert pytest.mark.cluster in self._case.marks, "declare the case with cluster=True"
        return self.shared(_three_nodes)

    def see(self, where: ShippedBroker | ShippedCluster, *names: str) -> list[Finding]:
        """Waits until every front shows these codes, by default all of the case. Returns their findings.

        Of a cluster it asks the controller. Without a controller, pass the node that shall be asked.
        """
        names = names or self._case.codes
        thorough = any(map(needs_thorough, names))

        def found():
            answer = findings_of(_site(where, thorough).asked, thorough=thorough)
            wanted = [each for each in answer if each.code in names]
            return wanted if {each.code for each in wanted} == set(names) else None

        findings = until(found, WAIT_SECONDS, lambda: f"The route lacks one of {names}.{where.tail()}")
        for front in self._fronts:
            wanted = {name for name in names if front.presents(registered_codes()[name])}
            self._await(front, where, thorough, wanted.issubset, f"lacks one of {names}")
        self.seen.update(names)
        return findings

    def see_gone(self, where: ShippedBroker | ShippedCluster, *names: str) -> None:
        """Waits until no front shows any of these codes, by default those of the case."""
        names = names or self._case.codes
        assert self.seen.issuperset(names), "see a finding before it goes"
        thorough = any(map(needs_thorough, names))

        def is_gone():
            answer = findings_of(_site(where, thorough).asked, thorough=thorough)
            return all(each.code not in names for each in answer)

        until(is_gone, WAIT_SECONDS, lambda: f"The route still has one of {names}.{where.tail()}")
        for front in self._fronts:
            self._await(front, where, thorough, set(names).isdisjoint, f"still shows one of {names}")
        self.gone.update(names)

    @staticmethod
    def _await(front, where, thorough, is_right, complaint):
        shown = set()

        def looks_right():
            nonlocal shown
            shown = front.codes(_site(where, thorough))
            return is_right(shown)

        until(looks_right, WAIT_SECONDS, lambda: f"{type(front).__name__} {complaint}: {sorted(shown)}")


def _site(where, thorough) -> Site:
    if isinstance(where, ShippedBroker):
        return Site(where, [where], thorough)

    def controller():
        node = where.nodes.get(where.quorum().leader_id)
        return node if node is not None and node.running else None

    return Site(where.until(controller, "a controller"), [where[key] for key in where.running], thorough)
