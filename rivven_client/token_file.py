"""A JWT in a file that another program replaces, as the kubelet does for a pod's service account."""

from __future__ import annotations

import json
import re
import time
from base64 import urlsafe_b64decode
from collections.abc import Callable
from contextlib import suppress

from rivven_client.failures import ClientFailed, FailureKind

RETRY_S = 5.0
"""How soon a running client looks again at a file that had no valid JWT."""

_JWT = re.compile(r"[\w-]+\.([\w-]+)\.[\w-]+", re.ASCII)
_CHARACTERS_READ = 65_536  # more than a broker accepts; a wrong path must not fill memory
_LAST_SECOND = 253_402_300_799


def read_jwt(path: str) -> tuple[str, float]:
    """The JWT that is in the file now, and its expiry in seconds since 1970. Raises ClientFailed."""
    try:
        with open(path, encoding="utf-8-sig", errors="replace") as file:
            token = file.read(_CHARACTERS_READ).strip()
    except OSError as error:
        raise ClientFailed(f"the token file {path}: {error.strerror}", FailureKind.SETTINGS) from None
    ends = None
    if parts := _JWT.fullmatch(token):
        with suppress(ValueError, LookupError, TypeError, RecursionError):
            ends = json.loads(urlsafe_b64decode(parts[1] + "=="))["exp"]
    if not isinstance(ends, int | float) or not 0 <= ends <= _LAST_SECOND:
        raise ClientFailed(f"the token file {path} holds no JWT with an expiry", FailureKind.SETTINGS)
    if (late := time.time() - ends) >= 0:
        reason = f"the JWT in {path} expired {late:.0f} s ago, and nothing has replaced it"
        raise ClientFailed(reason, FailureKind.SETTINGS)
    return token, ends


def jwt_callback(path: str) -> Callable[[], tuple[str, float]]:
    """Returns the callback that gives one librdkafka client the current JWT from a token file.

    This function raises ClientFailed, but the callback never does: while the file is unusable it repeats the
    last JWT, and the broker decides whether that is still valid.
    """
    last = read_jwt(path)[0]

    def source() -> tuple[str, float]:
        nonlocal last
        try:
            last, ends = read_jwt(path)
        except ClientFailed:
            ends = time.time() + RETRY_S
        return last, ends

    return source
