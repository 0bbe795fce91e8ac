"""Tries the steps of a start beside the running broker, except those for keys. It writes nothing.

The steps that read the configuration's files are those of `start_check`, and run in a fresh process, or
on a thread where none can start. The others compare the configuration with what this broker holds: its ports,
data directory and metadata. They cannot open the data directory, which is locked, so they call the checks
that its opening makes.

Where this differs from a start, it is stricter: a start that would succeed without this broker's data, or
with a certificate that has lost its name, fails here. docs/reference/restart-check.md lists what only a start
finds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from rivven.app.audit.auditing import require_internal
from rivven.app.config_source import may_have_processes
from rivven.app.container_data_marker import container_marker_path
from rivven.app.first_start import require_user
from rivven.app.processes.per_process_config import needs_supervisor
from rivven.app.processes.process_role import ProcessRole
from rivven.app.regions import region_refusal
from rivven.app.restart.bind_check import require_free_addresses
from rivven.app.restart.data_directory_check import data_checks, data_directory_checks
from rivven.app.services import Services
from rivven.app.subprocess_call import NoProcess, NotChecked, require_free_memory, run_in_fresh_process
from rivven.cluster.metadata.users import DynamicUsers
from rivven.config.audit import AUDIT_TOPIC
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartCheck, StartFailed, failures_of
from rivven.identity.users import UserConflict
from rivven.tls.material import load_at_start, sections_in_use

CHECK_SECONDS: Final = 50
"""Less than `rivven server reload` waits, so that it learns the reason."""

THREAD_BYTES: Final = 8 << 20
"""The room that a memory limit must leave for the check on a thread, beside the metadata journal."""

_FINDINGS: Final = "rivven.app.start_check:findings"


class NextStart:
    """The checks of one broker's next start. `bound` returns the addresses on which this process listens.

    Each takes the configuration of the machine, and that of this process, which differ with `--processes`.
    """

    def __init__(self, s: Services, bound: Callable[[], Iterable[str]]) -> None:
        self._s = s
        self._bound = bound

    async def file_failures(self, machine: Config, own: Config, *, has_others: bool) -> list[StartFailed]:
        """Reads the configuration's files and the metadata journal.

        Raises NotChecked, unless the start is known to fail anyway (`has_others`).
        """
        s = self._s
        journal = s.storage.journal
        written = journal.written()
        facts = {
            "roles": sorted(s.roles.stored_names() or ()),
            "makes_certificates": await asyncio.to_thread(container_marker_path(own.data_dir).is_file),
            "journal": written,
        }
        config = machine if s.position == 0 else own
        try:
            found = await _run_start_check(config, facts, s.machine_processes)
        except NotChecked as error:
            if not has_others:
                raise
            return [StartFailed(f"further reasons are unknown: {error}", "ask again", ExitCode.UNEXPECTED)]
        refusals = found["failures"]
        # A compaction replaces the file, so what was read meanwhile proves nothing. The new one is sound.
        if found["journal"] and written is not None and journal.has_only_grown(written):
            refusals.append(found["journal"])
        failures = [StartFailed(reason, hint, ExitCode.CONFIG) for reason, hint in refusals]
        if found["users"] is not None:
            failures += failures_of([partial(self._check_users, own, found["users"])])
        return failures

    async def live_failures(self, machine: Config, own: Config) -> list[StartFailed]:
        """Compares the configuration with the ports, certificates, data and metadata. This is cheap."""
        s = self._s
        held = [*s.machine_binds, *self._bound()]
        blocking = [*data_directory_checks(s, own), *s.tls.replacement_checks(own)]
        if s.position == 0 and s.config_source is not None:
            blocking.append(partial(require_free_addresses, machine, held))
        failures = await asyncio.to_thread(failures_of, blocking)
        failures += failures_of(self._metadata_checks(own))
        if s.cluster is not None and own.cluster is not None:
            from rivven.app.restart.rejoin_check import rejoin_failures  # Only a cluster needs it.

            failures += await rejoin_failures(s, own)
        if s.cluster is not None and s.position == 0 and s.config_source is not None:
            role = await asyncio.to_thread(_first_process_role, machine)
            nodes = s.metadata.image.nodes
            checks = (
                partial(role.check_single_process, nodes),
                partial(role.check_additional_processes, nodes, s.config.node.id),
            )
            failures += failures_of(checks if own.cluster is not None else ())
        return failures

    async def losses(self) -> list[StartFailed]:
        """Returns what is wrong with the data, certificates and secrets that this broker uses now.

        No other configuration brings them back, and the broker's memory may have their last copy.
        """
        s, config = self._s, self._s.config
        checks = list(data_checks(s, config))
        makes_certificates = await asyncio.to_thread(container_marker_path(config.data_dir).is_file)
        if not (config.dev or makes_certificates):
            checks += [
                partial(load_at_start, section, s.clock) for section in sections_in_use(config).values()
            ]
        if s.cluster is not None:
            from rivven.app.restart.rejoin_check import credential_checks  # Only a cluster needs it.

            checks += credential_checks(s)
        return await asyncio.to_thread(failures_of, checks) + await self._journal_losses()

    async def _journal_losses(self) -> list[StartFailed]:
        from rivven.app.start_check import journal_damage

        journal = self._s.storage.journal
        if (written := journal.written()) is None:
            return []
        try:
            require_free_memory(THREAD_BYTES + written.end)
        except NotChecked:
            return []  # The check of the files has then reported that it lacks memory.
        damage = await asyncio.to_thread(journal_damage, written)
        if damage is None or not journal.has_only_grown(written):
            return []
        return [StartFailed(*damage, ExitCode.STORAGE)]

    def _metadata_checks(self, config: Config) -> Iterator[StartCheck]:
        yield partial(self._check_region, config)
        if config.auth.users_file is None:
            yield partial(self._check_users, config, [])
        topics = self._s.metadata.image.topics
        for output in config.audit.outputs if config.audit.enabled else ():
            if output.type == "topic" and (topic := topics.get(output.topic or AUDIT_TOPIC)):
                yield partial(require_internal, topic)

    def _check_region(self, config: Config) -> None:
        if refusal := region_refusal(config, self._s.metadata.image):
            raise refusal.failure

    def _check_users(self, config: Config, in_file: list[str]) -> None:
        stored = DynamicUsers(lambda: self._s.metadata.image)
        if both := sorted(name for name in in_file if stored.find(name) is not None):
            from rivven.identity.users_file_watcher import conflict_failure  # with the YAML parser

            raise conflict_failure(config.auth.users_file, UserConflict(both))
        if not config.dev:
            require_user(config, self._s.config_path, has_user=bool(in_file or stored.names()))


async def failures_in_files(config: Config) -> list[str]:
    """Returns the reasons that `rivven config check` would give. Raises NotChecked."""
    found = await _run_start_check(config, {}, brokers=1)
    return [reason for reason, _ in found["failures"]]


async def _run_start_check(config: Config, facts: dict[str, Any], brokers: int) -> Any:
    """Returns the result of `start_check.findings`. Raises NotChecked."""
    try:
        return await run_in_fresh_process(_FINDINGS, config, facts, CHECK_SECONDS, brokers=brokers)
    except NoProcess:
        # Otherwise a small container would hold up every rolling restart. A thread reads the same files
        # into objects of its own, and misses only a change of the installed packages.
        from rivven.app.start_check import findings

        journal = facts.get("journal")
        require_free_memory(THREAD_BYTES + (journal.end if journal else 0))
        return await asyncio.to_thread(findings, config, facts)


def _first_process_role(machine: Config) -> ProcessRole:
    """The role that a start gives to a machine's first process. Blocks."""
    is_supervised = may_have_processes(machine) and needs_supervisor(machine)
    wanted = (machine.processes.count or 1) if is_supervised else 0
    return ProcessRole(alone=machine.cluster is None, wanted=wanted)
