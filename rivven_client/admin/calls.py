"""The base class and decorators of all `Admin` calls, which classify the failures of reads and writes."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial, wraps
from typing import Any, Concatenate

from rivven_client.admin.http import AdminApi
from rivven_client.admin.rest import Delete
from rivven_client.arguments import checked
from rivven_client.connection import Connection
from rivven_client.failures import FailureKind, NoQuorum, OutcomeUnknown, Unavailable

Item = dict[str, Any]
"""One resource as the Admin API returns it; docs/reference/admin-api.md lists the fields."""


def as_items(answers: Iterable[Mapping[str, Any]]) -> list[Item]:
    """The SDK's public calls give plain dictionaries, which a program may change as it likes."""
    return [dict(each) for each in answers]


class Calls:
    connection: Connection

    def read[Result](self, call: Callable[[], Result]) -> Result:
        """Runs a read-only call. Subclasses override this to add retries."""
        return call()

    def change[Result](self, call: Callable[[], Result]) -> Result:
        """Runs a call that changes the cluster. Subclasses override this to add a circuit breaker."""
        return call()

    @property
    def api(self) -> AdminApi:
        """The Admin API, for routes that have no method here."""
        return AdminApi.of(self.connection)

    def _revoke_and_list_unconfirmed(self, delete: Delete[object, str], name: str) -> list[int]:
        api = self.api
        delete(api, name)
        return sorted(api.unheard)


def reads[Caller: Calls, **Given, Result](
    method: Callable[Concatenate[Caller, Given], Result],
) -> Callable[Concatenate[Caller, Given], Result]:
    """Decorates a read-only call. It is safe to retry, so OutcomeUnknown becomes Unavailable."""

    method = checked(method)

    @wraps(method)
    def call(self: Caller, /, *given: Given.args, **named: Given.kwargs) -> Result:
        def read() -> Result:
            try:
                with self.connection.operation():
                    return method(self, *given, **named)
            except OutcomeUnknown as failure:
                raise Unavailable(failure.reason, failure.kind).with_code_of(failure) from None

        return self.read(read)

    return call


def changes[Caller: Calls, **Given, Result](
    method: Callable[Concatenate[Caller, Given], Result],
) -> Callable[Concatenate[Caller, Given], Result]:
    """Decorates a write. Losing a broker that had answered before raises OutcomeUnknown."""

    method = checked(method)

    @wraps(method)
    def call(self: Caller, /, *given: Given.args, **named: Given.kwargs) -> Result:
        def change() -> Result:
            try:
                with self.connection.operation():
                    return method(self, *given, **named)
            except NoQuorum:
                raise
            except Unavailable as failure:
                if failure.kind is FailureKind.UNREACHABLE and self.connection.answered:
                    raise OutcomeUnknown(failure.reason, failure.kind).with_code_of(failure) from None
                raise

        return self.change(change)

    return call


def make_async[Caller: Calls, **Given, Result](
    method: Callable[Concatenate[Caller, Given], Result],
) -> Callable[Concatenate[Any, Given], Coroutine[Any, Any, Result]]:
    """Makes an async version of a method of `self.blocking`. Its thread runs on after cancellation."""

    @wraps(method)
    async def call(self: Any, /, *given: Given.args, **named: Given.kwargs) -> Result:
        import asyncio  # Programs that only make blocking calls do not pay for it.

        return await asyncio.to_thread(partial(method, self.blocking, *given, **named))

    return call
