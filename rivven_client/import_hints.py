"""Says what to write instead of classes that other clients have, and that people try to import from ours."""

from __future__ import annotations

import inspect
from opcode import opname
from types import FrameType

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
    """Returns the error for a name that a module lacks. Only that module's `__getattr__` may call this.

    `hasattr` and `getattr` with a default need an AttributeError, but `from ... import` discards the text of
    one, and no class can be both that and an ImportError. So only that statement gets an ImportError.
    """
    absent = f"module {module!r} has no attribute {name!r}"
    advice = _INSTEAD.get(name, _KEYWORDS if name.endswith("Config") else None)
    if advice is None:
        return AttributeError(absent)
    if _is_asked_by_from_import(inspect.currentframe()):
        return ImportError(f"{module} has no {name}: {advice}", name=module)
    return AttributeError(f"{absent}: {advice}")


def _is_asked_by_from_import(own_frame: FrameType | None) -> bool:
    of_getattr = own_frame.f_back if own_frame else None
    asker = of_getattr.f_back if of_getattr else None
    return asker is not None and opname[asker.f_code.co_code[asker.f_lasti]] == "IMPORT_FROM"
