"""Keeps a supervisor's restarts from repeating a refused login until the key provider locks the account.

`rivven_keys.logins` remembers a refusal only within one process. So a start that fails also marks the refused
credential in the key store, and later starts fail without sending it. A PIN has its own mark: see `pkcs11`.

A secret id's mark does not expire, because nodes that each retry after a pause would together still lock
their role. The mark of a provider from a package does: its refusal may be a disabled key or a policy, and
its credential may be outside its options, so the cause can end without any change on this node.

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
from rivven.keys.metered_provider import ObservedProvider
from rivven_keys.logins import LOGINS, PAUSE_SECONDS, Login, digest
from rivven_keys.provider import KeyProviderError, KeyRefused

_MARK_DIGITS = 6
"""Enough to tell two credentials apart, and too few to confirm a guess of a secret id."""

_log = logging.getLogger("rivven.keys")


def require_untried_login(settings: EncryptionConfig, now_ms: int) -> None:
    """Raises StartFailed if an earlier start was refused with a credential that is still configured."""
    try:
        marks = _marks_file(settings).read_text(errors="replace").split()
        age_seconds = now_ms / 1000 - _marks_file(settings).stat().st_mtime
    except OSError:  # Opening the key store says why it cannot be read.
        return
    held = [login for login in lockable_logins(settings) if _mark_of(login) in marks]
    if abs(age_seconds) >= PAUSE_SECONDS:  # The clock may have been set back.
        held = _without_expiry(settings, held)
    if held:
        reason = f"the key provider {settings.key_source}: the login was refused at an earlier start"
        raise StartFailed(reason, _hint(settings, held), ExitCode.KEYS)


def mark_refused_logins(settings: EncryptionConfig, provider: ObservedProvider, failure: StartFailed) -> None:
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
        failure.hint = _hint(settings, held)


def clear_refused_logins(settings: EncryptionConfig) -> None:
    with suppress(OSError):
        _marks_file(settings).unlink()


def _without_expiry(settings: EncryptionConfig, logins: list[Login]) -> list[Login]:
    installed = installed_login(settings)
    return [login for login in logins if login != installed]


def _hint(settings: EncryptionConfig, held: list[Login]) -> str:
    when = "again" if _without_expiry(settings, held) else f"for {PAUSE_SECONDS / 60:g} minutes"
    return (
        f"no start sends this credential {when}, because that could lock the account: replace it, or remove"
        f" {_marks_file(settings)} to have it tried once more"
    )


def _marks_file(settings: EncryptionConfig) -> Path:
    assert settings.key_directory is not None
    return settings.key_directory / "login-refused"


def _mark_of(login: Login) -> str:
    return digest(login.account, login.mark)[:_MARK_DIGITS]
