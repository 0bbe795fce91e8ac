"""Gets a password from a file, the terminal or a generator, never from arguments, which others can read."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import click

from rivven_shared.file_owners import why_failed
from rivven_shared.secret_text import new_password_in, password_in

PASSWORD_FILE_BYTES_MAX = 8192  # far above the longest password; a larger file is the wrong one

password_file_option = click.option(
    "--password-file",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    metavar="FILE",
    help="Read the password from FILE (- is standard input).",
)


def typed_password(file: Path | None) -> str:
    """The password from a file or the terminal, checked for complexity; raises UsageError."""
    from rivven.identity.passwords import require_complexity

    password = read_password(file, new_password_in) if file is not None else ask_password()
    try:
        require_complexity(password)
    except ValueError as error:
        raise click.UsageError(f"{str(error)[0].upper()}{str(error)[1:]}.") from None
    return password


def generated_password() -> str:
    """A random password."""
    from rivven.identity.passwords import generate_password

    return generate_password(os.urandom)


def read_password(file: Path, extract: Callable[[str, object], str] = password_in) -> str:
    """The secret that `extract` finds in a file (- is standard input); raises UsageError."""
    try:
        if str(file) == "-":
            content = sys.stdin.buffer.read(PASSWORD_FILE_BYTES_MAX + 1)
        else:
            with file.open("rb") as stream:
                content = stream.read(PASSWORD_FILE_BYTES_MAX + 1)
        if len(content) > PASSWORD_FILE_BYTES_MAX:
            raise click.UsageError(
                f"{file} is larger than {PASSWORD_FILE_BYTES_MAX} bytes, which is too large for a password."
            )
        return extract(content.decode(), "standard input" if str(file) == "-" else file)
    except OSError as error:
        raise click.UsageError(f"{file}: {why_failed(error)}.") from None
    except UnicodeDecodeError:
        raise click.UsageError(f"{file} is not UTF-8 text.") from None
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def ask_password(*, twice: bool = True) -> str:
    """Prompts for a password, and with `twice` for a confirmation. Raises UsageError without a terminal."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"No terminal to ask for the password: use {_password_option_names()}.")
    password: str = click.prompt("Password", hide_input=True, confirmation_prompt=twice, err=True)
    return password


def _password_option_names() -> str:
    """Names the options by which the running command gets a password without a terminal."""
    ways = "--password-file FILE, or `--password-file -` to read it from a pipe"
    can_generate = "generate" in click.get_current_context().params
    return f"--generate, {ways}" if can_generate else ways
