"""What all tests share: isolation, private directories, as the broker demands, and optional clients.

A client that is not installed skips its tests with the reason; `RIVVEN_REQUIRE_INTEROP=1` makes that fail.
"""

from __future__ import annotations

import faulthandler
import gc
import importlib.util
import os
import shutil
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from rivven_shared.tls_sockets import isolated
from tests import isolation, leaks, long_files, skips
from tests.effort import SHARE
from tests.heap import freeze_heap, warn_of_garbage
from tests.interop.programs import JavaPrograms, NodePrograms, java_programs, node_programs
from tests.scheduling import Scheduling
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.command import LAUNCHER
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import Pki, make_pki
from tools.deadline import NOT_RUN

_FORK = os.environ.get("RIVVEN_TEST_FORK") != "0"

_DOWNLOADED = {"java", "kafka_scripts", "node"}
"""Fixtures whose first use on a machine downloads and compiles, within the test that comes first."""

DOWNLOAD_SECONDS_MAX = 480

SLOW_SECONDS_MAX = 900
"""The default time-out of a slow test. In CI it shares two cores with five others and their clusters."""

STUCK_SECONDS = 60
"""A process ends with the stacks of its threads if a test goes on for this long after its time-out."""

_STDERR, _TIMEOUT = pytest.StashKey[int](), pytest.StashKey[float]()

_LONGEST = ("tests/features/tenants/test_isolation.py",)
"""These files start first. In their alphabetical place, one worker would still run them after all others."""

# pytest shows the values of a failed `assert` only in test modules, and in these helper modules. The others
# stay as they are, because tests match the messages of their checks.
_EXPLAINED = {
    "cli": "operating typing_user",
    "client": "other_project",
    "cluster": "processes",
    "conformance": "bearer delegation deleting fetch_promises settings",
    "features.bridges": "consents following",
    "features.data_rules": "masks",
    "golden.storage": "by_the_page",
    "interop": "with_confluent",
    "unit.api": "masking",
    "unit.cli": "command_tree",
    "unit.cluster.metadata": "deciding",
    "unit.identity": "token_store",
    "unit.log": "wrong_times",
    "unit.log.compaction": "cleaned",
    "unit.log.offline": "repairing",
    "unit.machine": "register",
    "unit.peers": "dialing",
    "unit.rules": "avro_values",
    "unit.server": "prepared",
    "unit.tls": "material",
}
pytest.register_assert_rewrite(
    *(f"tests.{folder}.{name}" for folder, names in _EXPLAINED.items() for name in names.split())
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", metavar="K/N", help="run every Nth of the selected tests, from the Kth on")


def pytest_configure(config: pytest.Config) -> None:
    """No test is about speed (benches/ is), and machines are shared. Hypothesis tries new examples only with
    `--hypothesis-seed`, so that one commit always gets the same verdict from CI. It then also tries more."""
    fixed = config.option.hypothesis_seed is None
    examples = 100 // SHARE if fixed else 100
    settings.register_profile("shared", deadline=None, derandomize=fixed, max_examples=examples)
    settings.load_profile("shared")
    config.stash[_STDERR] = os.dup(2)  # Nothing captures it yet.
    ssl.SSLContext.sslsocket_class = isolated(ssl.SSLSocket)  # Many tests write to a closed connection.
    config.pluginmanager.register(leaks)  # pytest calls no hook of this file for a session fixture.
    config.pluginmanager.register(isolation)
    config.pluginmanager.register(skips)
    config.pluginmanager.register(long_files)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduling | None:
    return Scheduling(config, log) if config.getoption("dist") == "loadfile" else None


def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> None:
    """The time-out is one exception. It ends neither a call into C, nor a clean-up that waits forever."""
    item.stash[_TIMEOUT] = settings.timeout
    _watch(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Any:
    _watch(item)  # A failure has cancelled both timers.
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


def _watch(item: pytest.Item) -> None:
    if (seconds := item.stash.get(_TIMEOUT, 0)) and not item.config.getoption("usepdb"):
        faulthandler.dump_traceback_later(seconds + STUCK_SECONDS, exit=True, file=item.config.stash[_STDERR])


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Any:
    """Collected tests stay to the end, so the garbage collector need not search them again and again.

    Even one search takes each worker a second, so the collection's garbage is frozen too."""
    gc.disable()
    try:
        return (yield)
    finally:
        freeze_heap()
        gc.enable()


@pytest.hookimpl(wrapper=True)  # The marks must be there before `-m` selects by them.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Any:
    seen = set()
    has_engine = importlib.util.find_spec("rivven_raft") is not None
    for item in items:
        if not has_engine and item.get_closest_marker("cluster"):
            item.add_marker(pytest.mark.skip(skips.NO_ENGINE))
        function = item.nodeid.partition("[")[0]
        for mark in ("slow", "nightly"):
            if function in seen and item.get_closest_marker(f"{mark}_variants"):
                item.add_marker(mark)
        seen.add(function)
        if item.get_closest_marker("slow") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(SLOW_SECONDS_MAX))
        elif _DOWNLOADED & set(getattr(item, "fixturenames", ())):
            item.add_marker(pytest.mark.timeout(DOWNLOAD_SECONDS_MAX))  # behind a mark of the test's own
    # tests/dev/test_soak_jobs.py demands a job for each of them.
    config.nightly_files = {item.path for item in items if item.get_closest_marker("nightly")}
    # tests/dev/test_readme_features.py and test_promises_page.py demand that some tests are short.
    short = (item for item in items if not any(map(item.get_closest_marker, ("medium", "slow", "nightly"))))
    config.long_functions = seen - {item.nodeid.partition("[")[0] for item in short}
    config.short_functions = seen - config.long_functions
    yield
    if part := config.getoption("part", None):
        number, parts = map(int, part.split("/"))
        items[:] = items[number - 1 :: parts]
    items.sort(key=lambda item: not item.nodeid.startswith(_LONGEST))


@pytest.fixture(autouse=True, scope="session")
def _launcher() -> Iterator[None]:
    LAUNCHER.use_environment()
    yield
    LAUNCHER.close()


@pytest.fixture(autouse=True, scope="module")
def _own_garbage(request: pytest.FixtureRequest) -> Iterator[None]:
    """A worker collects each file's garbage at its end, or an unclosed socket would fail a test of whichever
    file comes next. It is a warning here, and an error in a run without workers.

    What survives, such as late imports and caches, would slow down every later collection."""
    yield
    gc.enable()  # The commands that start a server turn it off, also when a test runs them in its process.
    if hasattr(request.config, "workerinput"):
        warn_of_garbage(request.node.nodeid)
        freeze_heap()


@pytest.fixture(autouse=True, scope="module")
def _no_leaks(request: pytest.FixtureRequest, _own_garbage: None) -> Iterator[None]:
    """It ends before `_own_garbage`, because nothing is collected from a frozen heap."""
    with leaks.forbidden(request.node.nodeid):
        yield


@pytest.hookimpl(tryfirst=True)  # Fixtures start brokers too.
def pytest_runtest_setup(item: pytest.Item) -> None:
    LAUNCHER.enabled = _FORK and not item.get_closest_marker("no_fork")


@pytest.fixture
def stop() -> Iterator[threading.Event]:
    """Ends the test's load. It is set at the latest when the test fails, so that later tests get none."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def private_path(tmp_path: Path) -> Path:
    """A directory only its owner may enter."""
    tmp_path.chmod(0o700)
    return tmp_path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Any:
    """Where every client has to be there, a skip is a failure that says what is missing."""
    report = yield
    required = os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1"
    needs_more = item.get_closest_marker("interop") or item.get_closest_marker("cluster")
    is_excused = hasattr(report, "wasxfail") or NOT_RUN in dict(item.user_properties)
    if report.skipped and required and needs_more and not is_excused:
        reason = call.excinfo.value if call.excinfo else "skipped"
        report.outcome = "failed"
        report.longrepr = f"RIVVEN_REQUIRE_INTEROP=1 and this was skipped: {reason}"
    return report


@pytest.fixture(scope="session")
def kcat() -> str:
    path = shutil.which("kcat") or shutil.which("kafkacat")
    if path is None:
        pytest.skip("kcat is not installed")
    return path


@pytest.fixture(scope="session")
def node() -> NodePrograms:
    programs, reason = node_programs()
    if programs is None:
        pytest.skip(reason)
    return programs


@pytest.fixture(scope="session")
def java() -> JavaPrograms:
    programs, reason = java_programs()
    if programs is None:
        pytest.skip(reason)
    return programs


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> ClientAuthority:
    return ClientAuthority(tmp_path_factory.mktemp("clients"))


@pytest.fixture
def no_collection():
    """For tests that count calls: a garbage collection would add those of its callbacks and finalisers."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    """Both certificates end in two days."""
    return make_pki(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="module")
def issuer(pki: Pki) -> Iterator[ScriptedIssuer]:
    with ScriptedIssuer(pki) as issuer:
        yield issuer
