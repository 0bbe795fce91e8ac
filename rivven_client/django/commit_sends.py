"""Sends tasks when the default database commits, and raises a failed send only after the last one.

Django skips the rest of a commit's callbacks once one has raised. So a send that fails hands its failure to
the last send of its transaction, whatever backend that is of, and only the last one raises.

Django tells nobody that a savepoint was rolled back: it just drops the callbacks. It holds the only strong
reference to each, so a weak set has exactly the sends that it still knows. That set may also have sends of
earlier transactions, which Django has skipped and a traceback keeps. Their numbers are lower, so none of them
is taken for the last.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from weakref import WeakKeyDictionary, WeakSet

from django.db import DEFAULT_DB_ALIAS, connections, transaction

_numbers = count()
_waiting: WeakKeyDictionary[object, WeakSet[_WaitingSend]] = WeakKeyDictionary()
"""The sends that have not begun, by connection. Each thread has a connection of its own."""


def in_transaction() -> bool:
    """Whether the caller is in an `atomic` block of the default database."""
    return bool(connections[DEFAULT_DB_ALIAS].in_atomic_block)


def send_on_commit(send: Callable[[], None]) -> None:
    """Calls `send` after the open transaction's commit. The end of its outermost block raises a failure."""
    waiting = _waiting.setdefault(connections[DEFAULT_DB_ALIAS], WeakSet())
    callback = _WaitingSend(send, waiting)
    waiting.add(callback)
    transaction.on_commit(callback)


class _WaitingSend:
    """A callback for `on_commit`. It must be in no reference cycle before its call, or it would outlive a
    rollback, and be handed a failure that it never raises."""

    def __init__(self, send: Callable[[], None], waiting: WeakSet[_WaitingSend]) -> None:
        self._send = send
        self._waiting = waiting
        self.number = next(_numbers)
        self.failure: Exception | None = None
        """In the last send, the first failure of its transaction."""

    def __call__(self) -> None:
        self._waiting.discard(self)
        try:
            self._send()
        except Exception as error:  # noqa: BLE001 - the last send raises it
            last = max([self, *self._waiting], key=lambda each: each.number)
            if last.failure is None:
                last.failure = error
        if self.failure is not None:
            raise self.failure
