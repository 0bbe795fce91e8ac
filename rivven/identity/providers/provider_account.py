"""Keeps a password provider from locking the account with which it reads the directory.

Every login and every recheck begins with a login of that account, and a directory locks it after a few
refusals. So each refusal is remembered, for one password at one server:

| the latest answer         | the next login of the account                                         |
|---------------------------|-----------------------------------------------------------------------|
| accepted a moment ago     | goes ahead                                                            |
| accepted earlier, or none | goes alone; logins that come meanwhile wait for its answer            |
| refused                   | is held back: for two minutes, and after a second refusal for an hour |

One server may refuse only because it lags, so a second one is asked. Once two have refused, all are held
back. A new password has no history, and is tried at once. Nodes tell each other of their answers
(`provider_account_sharing`), so the number of refusals does not grow with the number of nodes.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import NamedTuple

from msgspec import Struct

from rivven.clock import SystemClock

FIRST_HOLD_SECS = 120
"""Short, because the directory may get a new password a moment after the broker."""

LATER_HOLD_SECS = 3600
"""Longer than the time for which directories usually count failures."""

TRUSTED_SECS = 1.0
SERVERS_ASKED = 2
ANSWERS_KEPT = 64


class AccountAnswer(Struct, frozen=True):
    """A server's latest answer to one password, in the form that nodes exchange."""

    password_id: str
    server: str
    refusals: int
    """How often in a row it has refused the password. 0 means that it has accepted it."""
    reason: str
    age_secs: float


class _Answer(NamedTuple):
    at: float
    refusals: int
    reason: str


class ProviderAccount:
    """The account of one provider. Any thread may call it. `read_password` may raise ValueError."""

    def __init__(
        self,
        name: str,
        read_password: Callable[[], str],
        monotonic: Callable[[], float] = SystemClock.monotonic,
    ) -> None:
        self.name = name
        self.extra_hold_secs = 0.0
        """Differs between nodes, so that one of them tries again first, and tells the others."""
        self.on_news: Callable[[], object] = lambda: None
        """Called after a refusal, and after the first acceptance that follows one."""
        self._read_password = read_password
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._answers: dict[tuple[str, str], _Answer] = {}
        """By the password's id and the server."""
        self._probes: dict[tuple[str, str], Future[None]] = {}

    def log_in(self, server: str, send: Callable[[str], str]) -> str:
        """Returns why the account cannot log in, or "" once it has.

        `send` sends the password, and returns the server's refusal or "". If it raises, so do the logins that
        have waited for its answer.
        """
        password = self._read_password()
        key = self._id_of(password), server
        own_probe: Future[None] | None = None
        with self._lock:
            running = self._probes.get(key)
            if running is None and not self._is_trusted(key):
                own_probe = self._probes[key] = Future()
        if own_probe is None:
            if running is not None:
                running.result()
            return self._send_unless_held(key, password, send)
        try:
            refusal = self._send_unless_held(key, password, send)
        except BaseException as error:
            own_probe.set_exception(error)
            raise
        else:
            own_probe.set_result(None)
            return refusal
        finally:
            with self._lock:
                del self._probes[key]

    def refusal(self) -> str:
        """Returns the reason if the latest answer to the present password is a refusal. It asks no server."""
        try:
            password_id = self._id_of(self._read_password())
        except ValueError:  # No server has refused a password that cannot be read.
            return ""
        with self._lock:
            latest = max(self._answers_to(password_id), default=None)
        return latest.reason if latest else ""

    def clear(self) -> int:
        """Forgets the refusals, and returns their number."""
        with self._lock:
            count = sum(answer.refusals > 0 for answer in self._answers.values())
            self._answers.clear()
        return count

    def answers(self) -> list[AccountAnswer]:
        now = self._monotonic()
        with self._lock:
            return [
                AccountAnswer(*key, answer.refusals, answer.reason, now - answer.at)
                for key, answer in self._answers.items()
            ]

    def hear(self, answers: Iterable[AccountAnswer]) -> None:
        """Takes over the answers that another node has got, unless this node has later ones."""
        now = self._monotonic()
        with self._lock:
            for each in answers:
                key = each.password_id, each.server
                heard = _Answer(now - each.age_secs, each.refusals, each.reason)
                if key not in self._answers or self._answers[key].at < heard.at:
                    self._keep(key, heard)

    def _send_unless_held(self, key: tuple[str, str], password: str, send: Callable[[str], str]) -> str:
        with self._lock:
            reason = self._why_held(key)
        if reason:
            return f"{reason} (not tried again yet, so that the account is not locked)"
        refusal = send(password)
        with self._lock:
            was_refused = any(self._last_refusals(key))
            self._keep(key, _Answer(self._monotonic(), self._next_count(key) if refusal else 0, refusal))
        if refusal or was_refused:
            self.on_news()
        return refusal

    def _next_count(self, key: tuple[str, str]) -> int:
        """Logins that were under way together count as one refusal, so that the first hold stays short."""
        before = self._answers.get(key)
        if before is None:
            return 1
        return before.refusals if self._holds(before) else before.refusals + 1

    def _last_refusals(self, key: tuple[str, str]) -> list[int]:
        """The refusals in the latest answer of this server, and in the latest of any server."""
        answers = self._answers.get(key), max(self._answers_to(key[0]), default=None)
        return [answer.refusals for answer in answers if answer is not None]

    def _why_held(self, key: tuple[str, str]) -> str:
        if (own := self._answers.get(key)) is not None and self._holds(own):
            return own.reason
        answers = self._answers_to(key[0])
        holding = [answer for answer in answers if self._holds(answer)]
        if len(holding) < SERVERS_ASKED or not max(answers).refusals:
            return ""
        return max(answers).reason

    def _holds(self, answer: _Answer) -> bool:
        hold_secs = FIRST_HOLD_SECS if answer.refusals == 1 else LATER_HOLD_SECS
        return answer.refusals > 0 and self._monotonic() < answer.at + hold_secs + self.extra_hold_secs

    def _is_trusted(self, key: tuple[str, str]) -> bool:
        answer = self._answers.get(key)
        return answer is not None and not answer.refusals and self._monotonic() < answer.at + TRUSTED_SECS

    def _answers_to(self, password_id: str) -> list[_Answer]:
        return [answer for (each, _), answer in self._answers.items() if each == password_id]

    def _keep(self, key: tuple[str, str], answer: _Answer) -> None:
        self._answers[key] = answer
        if len(self._answers) > ANSWERS_KEPT:
            del self._answers[min(self._answers, key=self._answers.__getitem__)]

    def _id_of(self, password: str) -> str:
        """The id goes only to other nodes of the cluster, and never into a log or a finding."""
        return hashlib.sha256(f"{self.name}\0{password}".encode()).hexdigest()
