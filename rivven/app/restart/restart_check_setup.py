"""Connects the restart check and the report on the configuration to the broker, its metrics and peers."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from pydantic import BaseModel

from rivven.app.restart.restart_check import RestartProblem
from rivven.app.services import Services
from rivven.cluster.node_reports import (
    CheckRestart,
    LoginReport,
    NodeReport,
    ReportConfig,
    ReportLogins,
    RestartObjection,
    RestartReport,
)
from rivven.config.load import ConfigError
from rivven.config.models import Config
from rivven.config.secrets import SecretReference
from rivven.core.watched_files import Signature, refused_changes, signature_of, watched_paths
from rivven_keys.logins import LOGINS

if TYPE_CHECKING:
    from rivven.app.config_report import ConfigReporter
    from rivven.app.restart.start_dry_run import NextStart
    from rivven.app.restart_key_check import KeyCheck

REUSE_SECONDS: Final = 60.0
"""For how long files that have passed, and are unchanged since, need not be read again."""

REASONS_SENT: Final = 10
CHARACTERS_SENT: Final = 1000


class _Passed(NamedTuple):
    """What a start or a check has found in order, and when it began."""

    config: Config
    files: dict[Path, Signature | None]
    at: float


class Restarts:
    """Runs the parts of the check: what every broker needs, its keys, and its records in a bucket.

    Reading the files takes a process of its own, so that step may be left out while nothing has changed.
    `bound` returns the addresses on which this process listens.
    """

    def __init__(self, s: Services, bound: Callable[[], Iterable[str]]) -> None:
        self._s = s
        self._bound = bound
        self._began = s.clock.monotonic()
        self._began_ms = s.clock.now_ms()
        self._passed: _Passed | None = None
        self._next_start: NextStart | None = None
        self._key_check: KeyCheck | None = None
        self._reporter: ConfigReporter | None = None
        self._checking = asyncio.Lock()
        s.restart_check.add(self._key_problems)
        s.restart_check.add(self._bucket_problems)
        s.questions.add(ReportLogins.answered_by(self._report_logins))
        s.questions.add(CheckRestart.answered_by(self._answer_peer))
        s.metrics.watch_restart(lambda: s.restart_check.verdict.state)
        s.questions.add(ReportConfig.answered_by(self._report))
        s.metrics.watch_refused_changes(lambda: len(refused_changes()))

    async def run(self) -> None:
        """Checks regularly until cancelled. Call it at the end of the start."""
        config = self._s.config
        files = await asyncio.to_thread(_config_file_signatures, config)
        # The start vouches for no file that has changed while it ran.
        if not any(each and each.changed_ns // 1_000_000 >= self._began_ms for each in files.values()):
            self._passed = _Passed(config, files, self._began)
        await self._s.restart_check.run(self._basic_problems, config.restart_check_interval_secs)

    async def check_at_reload(self) -> list[str]:
        """Returns why a start would fail, without asking a key provider.

        Raises NotChecked and ConfigError.
        """
        if not self._s.accepting:
            from rivven.app.restart.start_dry_run import failures_in_files

            # A broker that still starts has no data to compare the configuration with.
            return await failures_in_files(await self._s.read_config())
        return [
            problem.reason for problem in await self._find_start_problems(await self._s.read_config(), True)
        ]

    async def _basic_problems(self, anew: bool) -> list[RestartProblem]:
        """The part that every broker has. Raises NotChecked."""
        try:
            found = await self._find_start_problems(await self._s.read_config(), anew)
        except ConfigError as error:
            hint = "correct the configuration; `rivven config check` tries it"
            found = [RestartProblem(str(problem), hint) for problem in error.problems]
        if not found:
            return []  # The next start may have no use for what the running broker has lost.
        losses = await self._dry_run().losses()
        reasons = {failure.reason for failure in losses}
        others = [problem for problem in found if problem.reason not in reasons]
        return [RestartProblem(each.reason, each.hint, may_lose=True) for each in losses] + others

    def _dry_run(self) -> NextStart:
        # Most brokers of tests end before their first check.
        from rivven.app.restart.start_dry_run import NextStart

        self._next_start = self._next_start or NextStart(self._s, self._bound)
        return self._next_start

    async def _find_start_problems(self, config: Config, anew: bool) -> list[RestartProblem]:
        """Raises NotChecked and ConfigError."""
        next_start = self._dry_run()
        async with self._checking:
            began = self._s.clock.monotonic()
            machine = await self._s.read_machine_config()
            now = _Passed(config, await asyncio.to_thread(_config_file_signatures, config), began)
            failures = await next_start.live_failures(machine, config)
            if anew or not self._has_passed(now):
                self._passed = None
                of_files = await next_start.file_failures(machine, config, has_others=bool(failures))
                self._passed = None if of_files else now
                failures = of_files + failures
        return [RestartProblem(failure.reason, failure.hint) for failure in failures]

    async def _next_config(self) -> Config:
        """An invalid file must not hide a loss, so the running configuration stands in for it."""
        try:
            return await self._s.read_config()
        except ConfigError:
            return self._s.config

    async def _bucket_problems(self, _thorough: bool) -> list[RestartProblem]:
        """Why the next start would not reach records that this broker can read from a bucket."""
        if (running := self._s.config.storage.remote) is None:
            return []
        from rivven.app.restart.restart_bucket_check import bucket_problems  # Only a bucket needs it.

        return await bucket_problems(self._s, running, (await self._next_config()).storage.remote)

    async def _key_problems(self, thorough: bool) -> list[RestartProblem]:
        """Why the next start would not get its keys. It may be the first start that encrypts."""
        config = await self._next_config()
        if self._s.storage.encryption is None and not config.storage.encryption.enabled:
            return []
        from rivven.app.restart_key_check import KeyCheck  # Only encryption needs it.

        self._key_check = self._key_check or KeyCheck(self._s)
        return await self._key_check.problems(config, thorough)

    def _report_logins(self, _asked: ReportLogins) -> LoginReport:
        return LoginReport(LOGINS.attempts()) if self._key_check is None else self._key_check.turns.report()

    def _has_passed(self, now: _Passed) -> bool:
        if self._passed is None or now.at - self._passed.at > REUSE_SECONDS:
            return False
        same_settings = self._passed.config.model_dump(mode="json") == now.config.model_dump(mode="json")
        return same_settings and self._passed.files == now.files

    async def _report(self, _asked: ReportConfig) -> NodeReport:
        from rivven.app.config_report import ConfigReporter  # Only a status needs it.

        self._reporter = self._reporter or ConfigReporter(self._s)
        return await self._reporter.report()

    async def _answer_peer(self, asked: CheckRestart) -> RestartReport:
        check = self._s.restart_check
        if asked.check != "latest":
            anew = asked.check == "fresh"
            if not await check.ask(anew=anew, max_age=asked.max_age_seconds, seconds=asked.wait_seconds):
                return RestartReport("checking")
        verdict = check.verdict
        problems = [
            RestartObjection(_truncate_text(reason), _truncate_text(hint), unreachable, may_lose)
            for reason, hint, unreachable, may_lose in verdict.first_reasons(REASONS_SENT)
        ]
        return RestartReport(verdict.state, int(check.age_seconds), problems)


def _truncate_text(text: str) -> str:
    return text[:CHARACTERS_SENT].encode(errors="replace").decode()  # A file's name need not be UTF-8.


def _config_file_signatures(config: Config) -> dict[Path, Signature | None]:
    """Returns the state of the files that the configuration names, and of those that they name. Blocks."""
    written = {config.data_dir, config.audit.file_path(config.data_dir)}
    # Its volume may hang, and a thread that waits there would keep the broker from exiting.
    backup_folder = config.storage.remote and config.storage.remote.folder
    paths = {*_referenced_paths(config), *watched_paths()} - written - {backup_folder}
    return {path: signature_of(path) for path in paths if not os.path.isdir(path)}


def _referenced_paths(value: object) -> Iterator[Path]:
    if isinstance(value, Path):
        yield value
    elif isinstance(value, SecretReference) and value.path is not None:
        yield value.path
    elif isinstance(value, BaseModel):
        for name in type(value).model_fields:
            yield from _referenced_paths(getattr(value, name))
    elif isinstance(value, list | tuple):
        for each in value:
            yield from _referenced_paths(each)
