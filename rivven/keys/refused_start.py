"""Keeps a supervisor's restarts from repeating a refused login until the key provider locks the account.

`rivven_keys.logins` remembers a refusal only within one process. So a start that fails also marks the refused
credential in the key store, and later starts fail without sending it. The mark expires, because the cause may
be a proxy, a policy or a disabled key, which can end without any change on this node.

A PIN has its own mark, which stays, because a token never forgets a wrong PIN: see `pkcs11`.

All functions block, and need settings whose `key_directory` is set.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

from rivven.config.storage import EncryptionConfig
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.keys.loader import FactoryFailed
from rivven.keys.login_turns import installed_login, lockable_logins, note_login_by_calls
from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.logins import LOGINS, PAUSE_SECONDS, Login, digest
from rivven_keys.provider import KeyProviderError, KeyRefused

_MARK_DIGITS = 6
"""Enough to tell two credentials apart, and too few to confirm a guess of a secret id."""

_log = logging.getLogger("rivven.keys")


def require_untried_login(settings: EncryptionConfig, now_ms: int) -> None:
    """Raises StartFailed if a recent start was refused with a credential that is still configured."""
    try:
        marks = _marks_file(settings).read_text(errors="replace").split()
        age_seconds = now_ms / 1000 - _marks_file(settings).stat().st_mtime
    except OSError:  # Opening the key store says why it cannot be read.
        return
    if abs(age_seconds) >= PAUSE_SECONDS:  # The clock may have been set back.
        return
    if any(_mark_of(login) in marks for login in lockable_logins(settings)):
        reason = f"the key provider {settings.key_source}: the login was refused at an earlier start"
        raise StartFailed(reason, _hint(settings), ExitCode.KEYS)


def mark_refused_logins(settings: EncryptionConfig, provider: MeteredProvider, failure: StartFailed) -> None:
    """Records the logins that were refused in a failed start, if any, and says so in the failure's hint."""
    if (installed := installed_login(settings)) is not None:
        note_login_by_calls(installed, provider)
    _write_marks(settings, failure)


def mark_refused_factory(settings: EncryptionConfig, error: KeyProviderError, failure: StartFailed) -> None:
    """Like `mark_refused_logins`, for a provider from a package that logs in while it is created."""
    is_refusal = isinstance(error, KeyRefused) and not isinstance(error, FactoryFailed)
    if is_refusal and (installed := installed_login(settings)) is not None:
        LOGINS.note(installed, refused=True)
        _write_marks(settings, failure)


def _write_marks(settings: EncryptionConfig, failure: StartFailed) -> None:
    logins = [login for login in lockable_logins(settings) if not login.only_once]
    held = [login for login in logins if LOGINS.is_held(login)]
    if not held:
        return
    try:
        write_private(_marks_file(settings), "\n".join(map(_mark_of, held)).encode())
    except OSError as error:
        _log.error("the refused login cannot be recorded, so restarts may lock the account: %s", error)
    else:
        failure.hint = _hint(settings)


def clear_refused_logins(settings: EncryptionConfig) -> None:
    with suppress(OSError):
        _marks_file(settings).unlink()


def _hint(settings: EncryptionConfig) -> str:
    return (
        f"no start sends this credential for {PAUSE_SECONDS / 60:g} minutes after its refusal, because that"
        f" could lock the account: wait, replace it, or remove {_marks_file(settings)} to have it tried now"
    )


def _marks_file(settings: EncryptionConfig) -> Path:
    assert settings.key_directory is not None
    return settings.key_directory / "login-refused"


def _mark_of(login: Login) -> str:
    return digest(login.account, login.mark)[:_MARK_DIGITS]
