"""Calls a password provider so that nothing it does can hold up or break the caller.

A blocking method runs on bounded threads. A coroutine runs on an event loop of the provider's own, so even
one that blocks stops only the provider. Logins and lookups have separate places, so that a flood of guesses
does not delay a revocation. A time-out, an exception and a malformed answer all become `Unavailable`.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from rivven.identity.password_provider import (
    STEP_OBSERVER,
    Identity,
    PasswordProvider,
    ProviderAnswer,
    Refused,
    StepObserver,
    Unavailable,
    why_no_lookup,
)
from rivven.identity.plugin_threads import PluginThreads
from rivven.identity.providers.provider_account import ProviderAccount
from rivven.text import HIDDEN, hide_known_secrets, truncate_text

REASON_CHARACTERS = 300
"""The length to which a plug-in's reason is cut, for the log and the audit trail."""

_SHORTEST_HIDDEN = 6
"""A shorter password is not sought in a reason. It would match ordinary words, and the gaps would show it."""

_THREAD_NAME = "rivven-password-provider"


class _Places:
    """The places for one kind of call. A blocking call keeps its thread until it returns, however late."""

    def __init__(self, count: int) -> None:
        self.turns = asyncio.Semaphore(count)
        self.threads = PluginThreads(count, _THREAD_NAME)


class ProviderCalls:
    """The calls to one provider, from one event loop. No method raises."""

    def __init__(self, provider: PasswordProvider, *, threads: int, timeout_secs: float) -> None:
        self._provider: Any = provider
        self._threads = threads
        self._timeout_secs = timeout_secs
        self._logins, self._lookups = _Places(threads), _Places(threads)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = False
        self.lookup_problem = why_no_lookup(provider)
        """Why the provider cannot look users up, or "" if it can."""
        self.finds_groups = not self.lookup_problem and callable(getattr(provider, "look_up_group", None))
        self.ignores_case = getattr(provider, "ignores_case", False) is True
        account = getattr(provider, "account", None)
        self.account = account if isinstance(account, ProviderAccount) else None
        """The account with which the provider reads the directory, if it names one."""

    async def check_password(
        self,
        name: str,
        password: str,
        on_step: StepObserver | None = None,
        on_refusal: Callable[[Refused | Unavailable], None] | None = None,
    ) -> ProviderAnswer:
        """Asks whether this is the user's password. `on_step` is called on the provider's threads.

        `on_refusal` gets a blocking method's answer, if that is no identity, even after the time-out.
        It runs on the caller's loop.
        """
        if not name or not password or "\0" in name + password:
            return Refused("the name or the password is empty, or contains NUL", password_was_tried=False)
        loop = asyncio.get_running_loop()

        def check() -> Any:
            answer = self._provider.check_password(name, password)
            if on_refusal is not None and isinstance(answer, Refused | Unavailable):
                loop.call_soon_threadsafe(on_refusal, answer)
            return answer

        answer = await self._ask(self._logins, on_step, check)
        return _clean_reason(answer, password)

    async def look_up(self, name: str, on_step: StepObserver | None = None) -> ProviderAnswer:
        """Asks what a login of this user would give now."""
        if self.lookup_problem:
            return Unavailable(f"the provider cannot look users up: {self.lookup_problem}")
        return _clean_reason(await self._ask(self._lookups, on_step, self._provider.look_up, name), "")

    async def look_up_group(self, name: str) -> ProviderAnswer:
        """Asks how the directory spells a group. Call it only if `finds_groups`."""
        return _clean_reason(await self._ask(self._lookups, None, self._provider.look_up_group, name), "")

    def close(self) -> None:
        """Lets the provider close, and ends its event loop. It waits at most a second for that."""
        if self._closed:
            return
        self._closed = True
        self._logins.threads.shutdown()
        self._lookups.threads.shutdown()
        closing = getattr(self._provider, "close", None)
        if closing is None and self._loop is None:
            return
        loop = self._own_loop()
        with suppress(Exception):
            asyncio.run_coroutine_threadsafe(_close_provider(closing), loop).result(1)
        loop.call_soon_threadsafe(loop.stop)

    async def _ask(
        self, places: _Places, on_step: StepObserver | None, method: Callable[..., Any], *arguments: str
    ) -> ProviderAnswer:
        try:
            async with asyncio.timeout(self._timeout_secs), places.turns:
                context = contextvars.Context()
                context.run(STEP_OBSERVER.set, on_step)
                answer: Any = None
                if not self._closed:
                    called = places.threads.submit(context.run, _call_guarded, method, *arguments)
                    answer = await asyncio.wrap_future(called)
                if self._closed:
                    return Unavailable("the broker is stopping")
                if inspect.isawaitable(answer):
                    awaited = _await_guarded(answer, on_step)
                    answer = await asyncio.wrap_future(
                        asyncio.run_coroutine_threadsafe(awaited, self._own_loop())
                    )
        except TimeoutError:
            return Unavailable(f"no answer within {self._timeout_secs:g} s")
        return cast(ProviderAnswer, answer)

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._loop.set_default_executor(PluginThreads(2 * self._threads, _THREAD_NAME))
            threading.Thread(target=_run_loop, args=(self._loop,), name=_THREAD_NAME, daemon=True).start()
        return self._loop


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
        # A loop that was held up gets the order to close and the order to stop together.
        loop.run_until_complete(asyncio.sleep(0))
    finally:
        loop.close()


async def _close_provider(closing: Callable[[], Any] | None) -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    if closing is not None and inspect.isawaitable(closed := closing()):
        await closed


def _call_guarded(method: Callable[..., Any], *arguments: str) -> Any:
    try:
        answer = method(*arguments)
        return answer if inspect.isawaitable(answer) else _check_answer(answer)
    except BaseException as error:  # noqa: BLE001 - not even SystemExit may reach the broker
        return Unavailable(f"it raised {type(error).__name__}: {error}")


async def _await_guarded(answer: Awaitable[Any], on_step: StepObserver | None) -> Any:
    STEP_OBSERVER.set(on_step)
    try:
        return _check_answer(await answer)
    except BaseException as error:  # noqa: BLE001 - a cancellation too: this task ends here anyway
        return Unavailable(f"it raised {type(error).__name__}: {error}")


def _check_answer(answer: object) -> ProviderAnswer:
    """Runs on the provider's threads, because the groups may be an iterator that blocks or raises."""
    if isinstance(answer, Refused | Unavailable):
        return answer
    if not isinstance(answer, Identity):
        return Unavailable(f"it returned a {type(answer).__name__}, not Identity, Refused or Unavailable")
    with suppress(TypeError):
        groups, deny_only = tuple(answer.groups), tuple(answer.deny_only_groups)
        all_texts = all(isinstance(name, str) and name for name in (answer.name, *groups, *deny_only))
        collections = answer.groups, answer.deny_only_groups, answer.other_entry_ids
        if all_texts and not any(isinstance(each, str) for each in collections):
            other_ids = tuple(map(str, answer.other_entry_ids))
            return Identity(answer.name, groups, deny_only, str(answer.entry_id), other_ids)
    return Unavailable("its Identity needs a name and a collection of groups, all texts that are not empty")


def _clean_reason(answer: ProviderAnswer, password: str) -> ProviderAnswer:
    """Makes a reason one short line, without the password that it may have quoted."""
    if isinstance(answer, Identity):
        return answer
    reason = hide_known_secrets(str(answer.reason))
    if len(password) >= _SHORTEST_HIDDEN:
        for form in (password, repr(password)[1:-1], repr(password.encode(errors="replace"))[2:-1]):
            reason = reason.replace(form, HIDDEN)
    line = "".join(each if each.isprintable() else " " for each in truncate_text(reason, REASON_CHARACTERS))
    return replace(answer, reason=line)
