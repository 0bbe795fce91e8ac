"""Sessions with PKCS#11 tokens: logging in, replacing a lost session, and saying what a failure means.

It needs the extra `pkcs11`. A module is initialized, and a user logged in, for a whole process, so all
providers of a process share one session for each token. python-pkcs11 initializes a module without locking,
so only one call is under way at a time.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from rivven_keys.logins import LOGINS, token_login
from rivven_keys.provider import KeyGone, KeyRefused, ProviderUnavailable
from rivven_keys.settings import Pkcs11Settings
from rivven_shared.extras import importing
from rivven_shared.per_process import PerProcess, ProcessLock

with importing("pkcs11"):
    import pkcs11
    from pkcs11 import TokenFlag, exceptions
    from pkcs11.exceptions import PKCS11Error

FORK_WAIT_SECONDS: Final = 5.0
"""How long a fork waits for the call that is under way, so that the child inherits no half-done call."""

_WRONG_PIN: Final = (exceptions.PinIncorrect, exceptions.PinInvalid, exceptions.PinLenRange)
_REFUSALS: Final = (
    exceptions.AttributeReadOnly,
    exceptions.AttributeValueInvalid,
    exceptions.FunctionNotSupported,
    exceptions.KeyTypeInconsistent,
    exceptions.MechanismInvalid,
    exceptions.MechanismParamInvalid,
    exceptions.MultipleTokensReturned,
    exceptions.PinExpired,
    exceptions.PinLocked,
    exceptions.SessionReadOnly,
    exceptions.TemplateIncomplete,
    exceptions.TemplateInconsistent,
    exceptions.TokenWriteProtected,
    exceptions.UserPinNotInitialized,
)


class NothingVisible(KeyGone):
    """A search in the PKCS#11 token found no key.

    That does not prove that the key is missing, because a session that has lost its login gets the same
    answer.
    """


class _TokenSessions:
    """The sessions of this process."""

    def __init__(self) -> None:
        self._lock = ProcessLock()
        self._sessions_by_process: PerProcess[dict[tuple[Path, str], Any]] = PerProcess(dict)
        self._initialized_by: dict[Path, int] = {}
        self.notes: dict[tuple[Path, str], Path] = {}
        """By PKCS#11 module and token: the file that records a rejected PIN, so that it is not tried again
        after a restart.
        """
        self._forking = threading.local()
        os.register_at_fork(before=self._before_fork, after_in_parent=self._after_fork)

    def _before_fork(self) -> None:
        self._forking.holds_lock = self._lock.get().acquire(timeout=FORK_WAIT_SECONDS)

    def _after_fork(self) -> None:
        if self._forking.holds_lock:
            self._lock.get().release()

    @property
    def _sessions(self) -> dict[tuple[Path, str], Any]:
        return self._sessions_by_process.get()

    def call[T](self, config: Pkcs11Settings, work: Callable[[Any], T]) -> T:
        """Run `work` with a session that is logged in. It may be run twice. Raises KeyProviderError."""
        try:
            return self._run_with_timeout(config, lambda: self._with_session(config, work))
        except _REFUSALS as error:
            raise KeyRefused(
                f"the PKCS#11 token {config.token} refuses the request: {type(error).__name__}"
            ) from None
        except exceptions.NoSuchToken:
            raise ProviderUnavailable(
                f"the PKCS#11 module {config.module} has no token {config.token}"
            ) from None
        except PKCS11Error as error:
            raise ProviderUnavailable(
                f"the PKCS#11 token {config.token} fails: {type(error).__name__}"
            ) from None

    def close(self, config: Pkcs11Settings) -> None:
        with suppress(ProviderUnavailable):
            self._run_with_timeout(config, lambda: self._drop_session(config))

    def _run_with_timeout[T](self, config: Pkcs11Settings, work: Callable[[], T]) -> T:
        """Runs `work` with a timeout, on a thread that may be abandoned: module calls cannot be stopped."""
        lock = self._lock.get()
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(work())
            except Exception as error:  # noqa: BLE001 - the caller raises it
                result.set_exception(error)
            finally:
                lock.release()

        if lock.acquire(timeout=config.timeout_secs):
            try:
                threading.Thread(target=run, name="pkcs11", daemon=True).start()
            except RuntimeError:  # The system has no thread left, or Python is shutting down.
                run()
            with suppress(TimeoutError):
                return result.result(config.timeout_secs)
        raise ProviderUnavailable(f"the token {config.token}: no answer in time")

    def _with_session[T](self, config: Pkcs11Settings, work: Callable[[Any], T]) -> T:
        token_key = (config.module, config.token)
        if token_key in self._sessions:
            try:
                # Probe first, because python-pkcs11 prints a traceback when a search meets a lost session.
                with suppress(exceptions.RandomNoRNG, exceptions.FunctionNotSupported):
                    self._sessions[token_key].generate_random(8)
                return work(self._sessions[token_key])
            except PKCS11Error, NothingVisible:
                self._drop_session(config)
        try:
            self._sessions[token_key] = self._log_in(config)
        except _REFUSALS:
            raise
        except PKCS11Error:  # The next call begins by initializing the module again.
            self._initialized_by[config.module] = 0
            raise
        return work(self._sessions[token_key])

    def _drop_session(self, config: Pkcs11Settings) -> None:
        session = self._sessions.pop((config.module, config.token), None)
        if session is not None:
            with suppress(PKCS11Error):
                session.close()

    def _module(self, path: Path) -> Any:
        """Load the PKCS#11 library at `path`. After a fork it is initialized again, because a child process
        must not use its parent's sessions.
        """
        if not path.is_file():
            raise KeyRefused(f"pkcs11.module: {path}: there is no such file")
        try:
            module = pkcs11.lib(str(path.resolve()))
        except PKCS11Error as error:
            if type(error) is PKCS11Error:  # The text is that of the system's loader.
                raise KeyRefused(f"pkcs11.module: {' '.join(str(error).split())}") from None
            raise
        if self._initialized_by.setdefault(path, os.getpid()) != os.getpid():
            self._sessions.clear()  # Old handles could name other sessions after the re-initialization.
            with suppress(PKCS11Error):
                module.finalize()
            module.initialize()
            self._initialized_by[path] = os.getpid()
        return module

    def _token(self, config: Pkcs11Settings) -> Any:
        """Finds the token. On failure re-initializes the module, which may only then see new tokens."""
        with suppress(PKCS11Error):
            return self._module(config.module).get_token(token_label=config.token)
        self._initialized_by[config.module] = 0
        return self._module(config.module).get_token(token_label=config.token)

    def _log_in(self, config: Pkcs11Settings) -> Any:
        """Logs in. Wrong PINs lock a token, so none is tried twice, and the last attempt is never used."""
        try:
            pin = config.pin.reveal()
        except ValueError as error:  # The message names the reference, not the secret.
            raise KeyRefused(f"pkcs11.pin: {error}") from None
        login = token_login(config, pin)
        refused = f"the token {config.token} refused the PIN in {config.pin}: correct it"
        note, mark = self.notes.get((config.module, config.token)), login.mark.encode()
        if note is not None and note.exists() and note.read_bytes() == mark:
            raise KeyRefused(f"{refused}, or remove {note} to have the same PIN tried again")
        if LOGINS.is_held(login):
            raise KeyRefused(f"{refused}; this process does not try that PIN again")
        try:
            session = _open(self._token(config), pin)
        except _WRONG_PIN:
            LOGINS.note(login, refused=True)
            if note is not None:
                with suppress(OSError):
                    note.touch(0o600)
                    note.write_bytes(mark)
            raise KeyRefused(refused) from None
        LOGINS.note(login, refused=False)
        if note is not None:
            with suppress(OSError):
                note.unlink()
        return session


def _open(token: Any, pin: str) -> Any:
    if token.flags & TokenFlag.USER_PIN_LOCKED:
        raise KeyRefused(f"the token {token.label} has locked its PIN")
    if token.flags & TokenFlag.USER_PIN_FINAL_TRY:
        raise KeyRefused(f"one more wrong PIN would lock the token {token.label}: log in with its own tools")
    try:
        return token.open(rw=True, user_pin=pin)
    except exceptions.UserAlreadyLoggedIn:  # Other code of this process uses the token too.
        return token.open(rw=True)


TOKENS: Final = _TokenSessions()
