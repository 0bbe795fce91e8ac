"""The option `--saved-keyrings` of the commands that restore a backup."""

from __future__ import annotations

from pathlib import Path

import click


def _keyrings_in_all(
    _context: click.Context, _option: click.Parameter, folders: tuple[Path, ...]
) -> tuple[Path, ...]:
    return tuple(keyring for folder in folders for keyring in _keyrings_in(folder))


def _keyrings_in(folder: Path) -> tuple[Path, ...]:
    from rivven_keys.keyring_file import KEYRING_NAME

    found = tuple(sorted(path for path in folder.rglob(KEYRING_NAME) if not path.is_dir()))
    if not found:
        raise click.BadParameter(f"{folder} has no file named {KEYRING_NAME} that this user can reach.")
    return found


saved_keyrings_option = click.option(
    "--saved-keyrings",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    multiple=True,
    callback=_keyrings_in_all,
    metavar="DIR",
    help="Use every file named keyring in or below this folder, instead of the node's own; repeatable.",
)
