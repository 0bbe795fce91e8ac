"""Keeps the failure of one TLS socket from failing the other sockets of its thread.

OpenSSL has one queue of errors for each thread. From 3.4 on, a broken pipe or a reset leaves an entry there,
and CPython does not remove it (https://github.com/python/cpython/issues/148594). The thread's next read or
write that has to wait then raises that error, on whichever socket it is.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import cache, wraps
from typing import Any

_CALLS_OF_OPENSSL = ("do_handshake", "read", "send", "unwrap", "write")
"""The methods of a TLS socket through which all others go, also with gevent."""


def isolate_failures(context: ssl.SSLContext) -> None:
    """Makes the context's sockets neither raise another socket's error, nor leave their own behind."""
    context.sslsocket_class = isolated(context.sslsocket_class)  # type: ignore[arg-type]  # A class has a hash.


@cache
def isolated(base: type[ssl.SSLSocket]) -> type[ssl.SSLSocket]:
    """Derives the class of such sockets. The base is not fixed, because gevent brings its own."""
    methods = {name: _with_empty_queue(getattr(base, name)) for name in _CALLS_OF_OPENSSL}
    return type(base.__name__, (base,), methods)


def forget_errors() -> None:
    """Empties this thread's queue. `ssl` has no call for that, but does it when it refuses a certificate."""
    try:
        _spare_context().load_verify_locations(cadata=b"no certificate")
    except ssl.SSLError:
        pass


@cache
def _spare_context() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def _with_empty_queue(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(*given: Any, **named: Any) -> Any:
        forget_errors()  # The application and its libraries have sockets too.
        try:
            return method(*given, **named)
        except OSError:
            forget_errors()
            raise

    return call
