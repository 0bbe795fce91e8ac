"""Where a running broker's configuration came from, so that it can be read as the next start would."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from rivven.config.load import ENVIRONMENT_PREFIX, ConfigError, load
from rivven.config.models import Config
from rivven.config.processes import PROCESSES_NAME
from rivven.core.start_failures import StartFailed
from rivven.log.identity import IDENTITY_NAME

UNIT_DATA_NAME = "data"
"""The folder below its state directory in which the systemd unit keeps the data."""


class ConfigOrigin(NamedTuple):
    """The file, variables and options of `rivven server`, as plain values that can be sent to a process."""

    path: str
    variables: dict[str, str]
    data_dir: str | None = None
    dev: bool = False
    dev_port: int | None = None
    processes: int | None = None

    @classmethod
    def of(
        cls,
        path: Path | None,
        env: Mapping[str, str],
        data_dir: Path | None,
        *,
        dev: bool = False,
        dev_port: int | None = None,
    ) -> ConfigOrigin | None:
        """Returns None without a file, for then nothing can change. A pipe is read only once."""
        if path is None or not path.is_file():
            return None
        variables = {name: value for name, value in env.items() if name.startswith(ENVIRONMENT_PREFIX)}
        return cls(str(path), variables, None if data_dir is None else str(data_dir), dev, dev_port)

    def read(self) -> Config:
        """Returns the configuration of the whole machine. Blocks, and raises ConfigError."""
        config = self._load(self.data_dir)
        if not self.dev and (
            found := alternative_data_dir(config.data_dir, overridden=self.data_dir is not None)
        ):
            config = self._load(str(found))
        return with_process_count(config, self.processes)

    def _load(self, data_dir: str | None) -> Config:
        overrides = {} if data_dir is None else {"data_dir": data_dir}
        return load(Path(self.path), self.variables, overrides, dev=self.dev, dev_port=self.dev_port)


def with_process_count(config: Config, count: int | None) -> Config:
    """Applies the option --processes. Raises ConfigError."""
    if count is None:
        return config
    if config.rehearsal and count > 1:
        raise ConfigError.of("--processes", f"{config.data_dir} is a rehearsal, which runs as one process")
    section = config.processes.model_copy(update={"count": count})
    return config.model_copy(update={"processes": section})


def may_have_processes(config: Config) -> bool:
    """Whether a machine runs several broker processes, or has done so."""
    return (config.processes.count or 1) > 1 or os.path.lexists(config.data_dir / PROCESSES_NAME)


def config_of_process(machine: Config, position: int) -> Config:
    """Returns the configuration that a start gives to one process, of which 0 is the first or the only one.

    Blocks, and raises ConfigError.
    """
    if position == 0 and not may_have_processes(machine):
        return machine
    from rivven.app.processes.per_process_config import config_at_index

    try:
        return config_at_index(machine, position)
    except StartFailed as failure:
        raise ConfigError.of("", failure.reason) from None


def has_data(directory: Path) -> bool:
    return os.path.exists(directory / IDENTITY_NAME)


def alternative_data_dir(named: Path, *, overridden: bool) -> Path | None:
    """Returns the directory that a start uses in place of `named`, because only that one holds data.

    `overridden` says that --data-dir has named it.
    """
    if has_data(named) or not named.is_absolute():
        return None
    below = named / UNIT_DATA_NAME
    if not overridden and has_data(below) and not os.path.exists(below / "dev"):  # `dev` marks --dev data.
        return below
    if named.name == UNIT_DATA_NAME and has_data(named.parent):
        return named.parent
    return None
