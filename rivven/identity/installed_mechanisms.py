"""Guards the SASL mechanisms that packages have installed.

- An identity is that of a local user only if it comes from `Credentials.identity`. Any other is external,
  and must not have a local name.
- An exception or a malformed step is a failed login like any other, with its audit event and its delay.
- What a mechanism hands to asyncio's default executor runs on threads of that mechanism. The broker's
  reloads use the default executor too, and must not wait behind a directory that hangs.
"""

from __future__ import annotations

import asyncio
import contextvars
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

from rivven.core.tasks import Tasks
from rivven.identity.authenticator import (
    AuthContext,
    Authenticated,
    Authenticator,
    AuthenticatorFactory,
    Challenge,
    Credential,
    Credentials,
    Deferred,
    Entropy,
    Rejected,
    Step,
)
from rivven.identity.external_principal_names import ExternalGroups, ExternalNames
from rivven.identity.plugin_threads import PluginThreads
from rivven.types import Principal
from rivven_shared.names.principals import GROUP, ROLE, USER

THREADS = 16
"""The threads of each installed mechanism. Further calls wait, each for as long as its connection does."""


_OWN_THREADS: contextvars.ContextVar[PluginThreads | None] = contextvars.ContextVar("threads", default=None)


class SeparatingExecutor(ThreadPoolExecutor):
    """A default executor that passes the calls of installed mechanisms on to their own threads."""

    def submit[Result](self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        if (threads := _OWN_THREADS.get()) is not None:
            return threads.submit(fn, *args, **kwargs)
        return super().submit(fn, *args, **kwargs)


def identity_problem(
    names: ExternalNames, principal: Principal, groups: tuple[str, ...], credential: Credential
) -> str | None:
    """Returns why an installed mechanism may not give this identity, or None."""
    if _is_local_login(principal, credential):
        return None  # Like any session of a local user, it ends if it has other groups than the user.
    if principal.kind in (GROUP, ROLE) or ":" in principal.kind:
        return f"a login cannot be of the type {principal.kind!r}"
    return names.login_problem(principal.name, ExternalGroups(groups, ()))


def _is_local_login(principal: Principal, credential: Credential) -> bool:
    return credential.is_stored and (principal.kind, principal.name) == (USER, credential.id)


@dataclass(frozen=True, slots=True)
class GuardedMechanism:
    """The `AuthenticatorFactory` that stands for an installed one. `names_in` takes a tenant, or ""."""

    factory: AuthenticatorFactory
    names_in: Callable[[str], ExternalNames | None]
    threads: PluginThreads
    tasks: Tasks

    def __call__(self, context: AuthContext, credentials: Credentials, entropy: Entropy) -> Authenticator:
        return _GuardedExchange(self, lambda: self.factory(context, credentials, entropy))


class _GuardedExchange:
    """One exchange of an installed mechanism."""

    def __init__(self, mechanism: GuardedMechanism, begin: Callable[[], Authenticator]) -> None:
        self._mechanism = mechanism
        self._begin = begin
        self._authenticator: Authenticator | None = None
        self._context = contextvars.copy_context()
        self._context.run(_OWN_THREADS.set, mechanism.threads)

    def step(self, token: bytes, now_ms: int) -> Step | Deferred:
        try:
            if self._authenticator is None:
                self._authenticator = self._context.run(self._begin)
            step = self._context.run(self._authenticator.step, token, now_ms)
            if isinstance(step, Deferred):
                return Deferred(lambda: self._spawn(step))
            return self._check(step)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the plug-in's
            return _refusal_for(error)

    def _spawn(self, step: Deferred) -> asyncio.Task[Step]:
        return self._context.run(self._mechanism.tasks.spawn, self._finish(step), "installed mechanism")

    async def _finish(self, step: Deferred) -> Step:
        try:
            return self._check(await step.outcome())
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            return _refusal_for(error)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the plug-in's
            return _refusal_for(error)

    def _check(self, step: object) -> Step:
        if isinstance(step, Challenge | Rejected):
            return step
        if not isinstance(step, Authenticated):
            return Rejected(
                f"the mechanism's plug-in returned a {type(step).__name__}, which is not an authentication"
                " step"
            )
        names = self._mechanism.names_in(step.principal.realm)
        if names is None:
            return Rejected("there is no such tenant")
        if not _is_local_login(step.principal, step.credential):
            groups = names.split_groups(step.groups)
            step = replace(step, groups=groups.granting, owner_groups=step.owner_groups + groups.owner_groups)
        problem = identity_problem(names, step.principal, step.groups, step.credential)
        return step if problem is None else Rejected(f"the mechanism's identity is refused: {problem}")


def _refusal_for(error: BaseException) -> Rejected:
    """Names the exception and its place, but not its text, which may quote the peer's secret."""
    place = traceback.extract_tb(error.__traceback__)[-1]
    return Rejected(
        f"the mechanism's plug-in raised {type(error).__name__} at {place.filename}:{place.lineno}"
    )
