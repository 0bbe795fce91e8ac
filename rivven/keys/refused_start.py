"""Keeps a supervisor's restarts from repeating a refused login until the key provider locks the account.

`rivven_keys.logins` remembers a refusal only within one process. So a start that fails also marks the refused
credential in the key store, and later starts fail without sending it. A PIN has its own mark: see `pkcs11`.

The mark does not expire, because nodes that each retry after a pause would together still lock their account.
All functions block, and need settings whose `key_directory` is set.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

from rivven.config.storage import EncryptionConfig
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.keys.login_turns import installed_login, lockable_logins, note_login_by_calls
from rivven.keys.metered_provider import ObservedProvider
from rivven_keys.logins import LOGINS, Login, digest

_MARK_DIGITS = 6
"""Enough to tell two credentials apart, and too few to confirm a guess of a secret id."""

_log = logging.getLogger("rivven.keys")


def require_untried_login(settings: EncryptionConfig) -> None:
    """Raises StartFailed if an earlier start was refused with a credential that is still configured."""
    try:
        marks = _marks_file(settings).read_text(errors="replace").split()
    except OSError:  # Opening the key store says why it cannot be read.
        return
    if any(_mark_of(login) in marks for login in lockable_logins(settings)):
        reason = f"the key provider {settings.key_source}: the login was refused at an earlier start"
        raise StartFailed(reason, _hint(settings), ExitCode.KEYS)


def mark_refused_logins(settings: EncryptionConfig, provider: ObservedProvider, failure: StartFailed) -> None:
    """Records the logins that were refused in a failed start, if any, and says so in the failure's hint."""
    if (installed := installed_login(settings)) is not None:
        note_login_by_calls(installed, provider)
    logins = [login for login in lockable_logins(settings) if not login.only_once]
    marks = [_mark_of(login) for login in logins if LOGINS.is_held(login)]
    if not marks:
        return
    try:
        write_private(_marks_file(settings), "\n".join(marks).encode())
    except OSError as error:
        _log.error("the refused login cannot be recorded, so restarts may lock the account: %s", error)
    else:
        failure.hint = _hint(settings)


def clear_refused_logins(settings: EncryptionConfig) -> None:
    with suppress(OSError):
        _marks_file(settings).unlink()


def _hint(settings: EncryptionConfig) -> str:
    return (
        "no start sends this credential again, because that could lock the account: replace it, or remove"
        f" {_marks_file(settings)} to have it tried once more"
    )


def _marks_file(settings: EncryptionConfig) -> Path:
    assert settings.key_directory is not None
    return settings.key_directory / "login-refused"


def _mark_of(login: Login) -> str:
    return digest(login.account, login.mark)[:_MARK_DIGITS]
