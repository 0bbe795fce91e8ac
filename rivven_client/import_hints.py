"""Says what to write instead of classes that other clients have, and that people try to import from ours."""

from __future__ import annotations

import logging
from functools import cache

_KEYWORDS = (
    "a client takes its settings as keyword arguments, as in "
    'ResilientClient(servers="host:9092", auth=("user", "password"), tls=TLS(ca="ca.crt"))'
)
_TLS = 'pass tls=TLS(ca="ca.crt", cert="client.crt", key="client.key") to a client, with rivven_client.TLS'
_INSTEAD = {
    "Client": f"use Producer, Consumer, Admin or ResilientClient, which log in by themselves; {_KEYWORDS}",
    "TlsConfig": _TLS,
    "TLSConfig": _TLS,
}


def missing_name(module: str, name: str) -> AttributeError:
    """Returns the error for a name that a module lacks.

    `from ... import` discards the text of an AttributeError, so the advice is logged too.
    """
    absent = f"module {module!r} has no attribute {name!r}"
    advice = _INSTEAD.get(name, _KEYWORDS if name.endswith("Config") else None)
    if advice is None:
        return AttributeError(absent)
    _warn_once(f"{module} has no {name}: {advice}")
    return AttributeError(f"{absent}: {advice}")


@cache
def _warn_once(text: str) -> None:
    """One import statement asks a package for a name twice."""
    logging.getLogger("rivven_client").warning("%s", text)
