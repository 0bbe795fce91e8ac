"""What becomes of clients when their process forks or exits.

A child inherits librdkafka's clients without their threads. Whatever waits for those threads hangs, even the
destructor, so the child never uses or frees them.

A server that forks in C, as uWSGI does, runs none of Python's fork hooks. So a client calls `notice_fork`
before it touches what it may have inherited. Registering here does so too, or a child's own objects would
later be taken for its parent's.

When the process exits, OpenSSL frees its global state, and a thread that is inside OpenSSL then crashes the
process. So after the last records are flushed, the probes that run in the background are stopped.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
from collections.abc import Callable
from functools import cache
from typing import Any, NoReturn, Protocol, cast
from weakref import WeakSet

from rivven_client.failures import FailureKind, Refused
from rivven_shared.per_process import PerProcess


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


class Probing(Protocol):
    """An object whose background threads may use TLS, or keep a librdkafka client alive."""

    def stop_probes(self) -> None:
        """Ends those threads, and waits for at most `STOP_PROBES_S`."""


STOP_PROBES_S = 2.0

_clients: WeakSet[Any] = WeakSet()
_owners: WeakSet[Owner] = WeakSet()
_preparing: WeakSet[Preparing] = WeakSet()
_finishing: WeakSet[Finishing] = WeakSet()
_probing: WeakSet[Probing] = WeakSet()


class _Forks:
    """Which forks the registered objects have heard of."""

    def __init__(self) -> None:
        self.told_in = os.getpid()
        """The process to which the objects belong."""
        self.telling_in = self.told_in
        self.lock = PerProcess(threading.RLock)


_forks = _Forks()


def notice_fork() -> None:
    """Tells the registered objects of a fork that they have not heard of. It costs one `getpid`."""
    process = os.getpid()
    if process == _forks.told_in:
        return
    with _forks.lock.get():  # The child's other threads wait until all objects are told.
        if process == _forks.telling_in:  # Another thread was first, or an `after_fork` has led here.
            return
        _forks.telling_in = process
        _after_fork()
        _forks.told_in = process


def will_fork_without_hooks() -> bool:
    """Whether this is uWSGI's first process, which loads the application and then forks its workers."""
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def create_client[Client](kind: Callable[[dict[str, Any]], Client], configuration: dict[str, Any]) -> Client:
    """Creates a librdkafka client that a forked child will never free."""
    notice_fork()
    client = _subclass_for(kind, os.getpid())(configuration)
    _clients.add(client)
    return cast(Client, client)


@cache
def _subclass_for(kind: type, process: int) -> type:
    """Returns a subclass whose instances take weak references, and are freed only in `process`."""
    getpid = os.getpid  # The module's names may be gone when the interpreter ends.

    def keep_if_inherited(client: object) -> None:
        if getpid() != process:  # A child can drop a client before it has noticed the fork.
            _never_free(client)

    return type(kind.__name__, (kind,), {"__del__": keep_if_inherited})


def _never_free(client: object) -> None:
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(client))  # Even the interpreter's end must not free it.


def register_after_fork(owner: Owner) -> None:
    """Registers an object whose `after_fork` is called in every forked child process."""
    notice_fork()
    _owners.add(owner)


def register_before_fork(preparing: Preparing) -> None:
    """Registers an object whose `before_fork` is called before every fork."""
    _preparing.add(preparing)


def register_at_exit(finishing: Finishing, *, instead_of: Finishing | None = None) -> None:
    """Registers an object whose `at_exit` is called when this process ends."""
    notice_fork()
    _register_in_worker(os.getpid())
    if instead_of is not None:
        _finishing.discard(instead_of)
    _finishing.add(finishing)


def register_probing(probing: Probing) -> None:
    """Registers an object whose `stop_probes` is called when this process ends, after every `at_exit`."""
    notice_fork()
    _probing.add(probing)


def exit_without_joining(status: int) -> NoReturn:
    """Ends the process although threads hang. Records and logs are flushed, but no `atexit` handler runs."""
    try:
        _at_exit()
        logging.shutdown()
    finally:
        os._exit(status)


def inherited_client_error(what: str) -> Refused:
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
    notice_fork()
    for finishing in list(_finishing):
        finishing.at_exit()


def _stop_probes() -> None:
    notice_fork()
    while _probing:  # A producer's last probe may start probes of the brokers.
        _probing.pop().stop_probes()


def _before_fork() -> None:
    notice_fork()
    for preparing in list(_preparing):
        preparing.before_fork()


def _after_fork() -> None:
    for client in list(_clients):
        _never_free(client)
    _clients.clear()
    _finishing.clear()
    _probing.clear()
    for owner in list(_owners):
        owner.after_fork()


atexit.register(_stop_probes)  # What is registered first runs last.
atexit.register(_at_exit)  # Early, so that it runs after the handlers of the program, which may send.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=notice_fork)
