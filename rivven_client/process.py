"""What becomes of clients when their process forks or exits.

A child inherits librdkafka's clients without their threads. Whatever waits for those threads hangs, even the
destructor, so the child never uses or frees them.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
from collections.abc import Callable
from functools import cache
from typing import Any, NoReturn, Protocol, TypeVar, cast
from weakref import WeakSet

from rivven_client.failures import FailureKind, Refused

Client = TypeVar("Client")


class Owner(Protocol):
    """An object that owns a librdkafka client, and must be told of a fork."""

    def after_fork(self) -> None:
        """Is called in the child process after a fork."""


class Preparing(Protocol):
    """An object that prepares for a fork."""

    def before_fork(self) -> None:
        """Is called in the parent, on the thread that forks."""


class Finishing(Protocol):
    """An object that may hold unsent records when the process exits."""

    def at_exit(self) -> None:
        """Called when the program ends."""


_clients: WeakSet[Any] = WeakSet()
_owners: WeakSet[Owner] = WeakSet()
_preparing: WeakSet[Preparing] = WeakSet()
_finishing: WeakSet[Finishing] = WeakSet()


def make(kind: Callable[[dict[str, Any]], Client], configuration: dict[str, Any]) -> Client:
    """Creates a librdkafka client that a forked child will never free."""
    client = _with_weak_references(kind)(configuration)
    _clients.add(client)
    return cast(Client, client)


@cache
def _with_weak_references(kind: type) -> type:
    return type(kind.__name__, (kind,), {})


def tell_of_fork(owner: Owner) -> None:
    """Registers an object whose `after_fork` is called in every forked child process."""
    _owners.add(owner)


def tell_before_fork(preparing: Preparing) -> None:
    """Registers an object whose `before_fork` is called before every fork."""
    _preparing.add(preparing)


def tell_of_exit(finishing: Finishing, *, instead_of: Finishing | None = None) -> None:
    """Registers an object whose `at_exit` is called when this process ends."""
    _register_in_worker(os.getpid())
    if instead_of is not None:
        _finishing.discard(instead_of)
    _finishing.add(finishing)


def exit_without_joining(status: int) -> NoReturn:
    """Ends the process although threads hang. Records and logs are flushed, but no `atexit` handler runs."""
    try:
        _at_exit()
        logging.shutdown()
    finally:
        os._exit(status)


def inherited(what: str) -> Refused:
    """Returns the error for a client that was created before a fork and is used in the child process."""
    return Refused(
        f"the {what} was made before this process was forked, and its threads stayed in the parent: "
        "make one in each process, after the fork",
        FailureKind.SETTINGS,
    )


@cache
def _register_in_worker(_pid: int) -> None:
    if "multiprocessing.util" in sys.modules:  # multiprocessing's forked workers exit without `atexit`.
        from multiprocessing.util import Finalize

        Finalize(None, _at_exit, exitpriority=0)


def _at_exit() -> None:
    for finishing in list(_finishing):
        finishing.at_exit()


def _before_fork() -> None:
    for preparing in list(_preparing):
        preparing.before_fork()


def _after_fork() -> None:
    for client in list(_clients):
        import ctypes

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(client))  # Even the interpreter's end must not free it.
    _clients.clear()
    _finishing.clear()
    for owner in list(_owners):
        owner.after_fork()


atexit.register(_at_exit)  # Early, so that it runs after the handlers of the program, which may send.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork)
