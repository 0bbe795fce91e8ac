"""Loads the configuration and finds its data directory, so that the service and typed commands agree on it.

The systemd unit runs the broker on /var/lib/rivven/data, whatever its file says, and many files say
/var/lib/rivven. Either may hold the data. A directory that holds data is never passed over for another.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.exits import CommandFailed, Exit, print_error

if TYPE_CHECKING:
    from rivven.config.models import Config

UNIT_CONFIG, UNIT_DATA = Path("/etc/rivven/rivven.yaml"), Path("/var/lib/rivven/data")


class _DataDirectory(click.Path):
    """Refuses the empty text that an unset shell variable leaves, which would be the working directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            self.fail("the path is empty.", param, ctx)
        return super().convert(value, param, ctx)


data_dir_option = click.option(
    "--data-dir",
    type=_DataDirectory(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Overrides data_dir.",
)


def load_config(
    file: Path | None,
    dev: bool,
    overrides: dict[str, object] | None = None,
    dev_port: int | None = None,
) -> Config:
    """The configuration as the server reads it; raises CommandFailed with every problem."""
    from rivven.config.load import load

    with translating_config_errors():
        return load(file, os.environ, overrides, dev=dev, dev_port=dev_port)


@contextmanager
def translating_config_errors() -> Iterator[None]:
    """Turns a ConfigError into the command's failure, with every problem."""
    from rivven.config.errors import ConfigError

    try:
        yield
    except ConfigError as error:
        *others, last = [str(problem) for problem in error.problems]
        for problem in others:
            print_error(f"rivven: {problem}")
        raise CommandFailed(last, "see `rivven config defaults` for every key", Exit.CONFIG) from None


def load_config_and_data_dir(
    path: Path | None,
    data_dir: Path | None,
    *,
    dev: bool = False,
    dev_port: int | None = None,
    serves: bool = False,
    rehearses: bool = False,
) -> Config:
    """Loads the broker's configuration, and finds the directory that holds this node's data.

    `data_dir` is the value of --data-dir. `serves` is set for `rivven server`, whose configured directory
    counts even if the systemd unit has another. Files that root then writes there, or into the key store, are
    given to the directory's owner when the command ends. With `rehearses`, the directory is about to become a
    rehearsal, and the configuration is already that of one.
    """
    config = _resolve_data_dir(path, data_dir, dev, dev_port, serves)
    if config.rehearsal:
        _check_rehearsal(config.data_dir)
    if rehearses:
        from rivven.config.rehearsal import isolate

        config = isolate(config, keeps_ports=False)
    if not dev and os.geteuid() == 0:
        from rivven_cli.file_ownership import restore_ownership_at_exit

        encryption, trail = config.storage.encryption, config.audit.file_path(config.data_dir)
        others = [encryption.key_directory_of(config.data_dir), encryption.file.path]
        if trail is not None and not trail.is_relative_to(config.data_dir):
            others.append(trail.parent)
        restore_ownership_at_exit(config.data_dir, *filter(None, others))
    return config


def _check_rehearsal(data_dir: Path) -> None:
    from rivven.app.rehearsed_copy import check_rehearsed_copy
    from rivven.core.start_failures import StartFailed

    try:
        check_rehearsed_copy(data_dir)
    except StartFailed as failure:
        raise CommandFailed(failure.reason, failure.hint, failure.exit_code) from None


def with_found_data_dir(config: Config, path: Path | None) -> Config:
    """Returns `config` with the directory that holds its data, if the systemd unit keeps them in another."""
    candidates = [config.data_dir, *_systemd_data_dirs(path, config.data_dir, serves=False)]
    return config.model_copy(update={"data_dir": next(filter(has_data, candidates), config.data_dir)})


def _resolve_data_dir(
    path: Path | None, data_dir: Path | None, dev: bool, dev_port: int | None, serves: bool
) -> Config:
    from rivven.app.config_source import alternative_data_dir

    config = load_config(path, dev, {} if data_dir is None else {"data_dir": str(data_dir)}, dev_port)
    named = config.data_dir
    if dev:
        return config
    of_unit = _systemd_data_dirs(path, named, serves) if data_dir is None else []
    if not has_data(named):
        beside = alternative_data_dir(named, overridden=data_dir is not None)
        if found := next(filter(has_data, of_unit), beside):
            click.echo(f"rivven: {named} holds no data, so {found} is used, which does", err=True)
            return load_config(path, False, {"data_dir": str(found)})
    elif not serves:
        for other in filter(has_data, of_unit):
            if not other.samefile(named):
                raise CommandFailed(
                    f"both {named} and {other} hold data, and the systemd unit uses the second",
                    "name this node's data directory with --data-dir, and move the other's files away",
                    Exit.DATA_DIRECTORY,
                )
    return config


def _systemd_data_dirs(path: Path | None, named: Path, serves: bool) -> list[Path]:
    """Returns the directories where the systemd unit may keep the data of the configuration at `path`."""
    below = [named / UNIT_DATA.name] if named.is_absolute() else []
    is_units_file = path is not None and os.path.realpath(path) == os.path.realpath(UNIT_CONFIG)
    folders = [UNIT_DATA, *below] if is_units_file and not serves else below
    return [folder for folder in folders if not os.path.exists(folder / "dev")]  # `dev` marks --dev data.


def has_data(directory: Path) -> bool:
    from rivven.log.identity import IDENTITY_NAME

    return os.path.exists(directory / IDENTITY_NAME)
