"""Says what to write instead of classes that other clients have, and that people try to import from ours."""

from __future__ import annotations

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


def missing_name(module: str, name: str) -> Exception:
    """Returns the error for a name that a module lacks.

    One with advice is an ImportError, because `from ... import` discards the text of an AttributeError.
    """
    advice = _INSTEAD.get(name, _KEYWORDS if name.endswith("Config") else None)
    if advice is None:
        return AttributeError(f"module {module!r} has no attribute {name!r}")
    return ImportError(f"{module} has no {name}: {advice}", name=module)
