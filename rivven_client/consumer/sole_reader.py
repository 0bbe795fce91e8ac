"""Proves that only one `for` statement can read a generator over the consumer.

Only the loop that starts a generator is watched. Whoever else continues it could fail unnoticed.
"""

from __future__ import annotations

import builtins
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from inspect import getattr_static
from itertools import islice
from types import CodeType, FunctionType, ModuleType

from rivven_client.consumer.value_origins import Origins, Parameter, Result, ValueOrigins

_origins_in = lru_cache(maxsize=32)(ValueOrigins)


@dataclass(slots=True)
class Call:
    """Where a frame was when a loop began. It has the id, because the frame would keep the iterator alive."""

    frame_id: int
    code: CodeType
    position: int
    global_names: Mapping[str, object]


@dataclass(slots=True)
class _Scope:
    """A function's call, with those of its arguments that are known."""

    call: Call
    arguments: dict[str, tuple[Origins, _Scope]]


def is_sole_reader(stack: Sequence[Call], generators: Sequence[Call]) -> bool:
    """Whether only the loop at `stack[0]` can continue these generators. Both begin at the innermost."""
    scope = _Scope(stack[-1], {})
    for call in reversed(stack[:-1]):
        result = _origins_in(scope.call.code).call_at(scope.call.position)
        scope = _enter(call, result, scope) or _Scope(call, {})
    return bool(generators) and _loop_reads_alone(scope, generators)


def is_called_directly(call: Call, caller: Call) -> bool:
    """Whether `caller` is seen to make the call itself, and not through native code such as `map`."""
    callee = _origins_in(caller.code).callee_at(caller.position)
    if callee is None:
        return False
    if callee.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
        return type(caller.global_names.get(callee.argval)) is FunctionType
    if callee.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return bool(callee.argval == call.code.co_name)
    return False  # A variable may hold native code, and reading it would keep the frame's values alive.


def _loop_reads_alone(scope: _Scope, generators: Sequence[Call]) -> bool:
    if not generators:  # This one reads the consumer.
        return True
    origins = _origins_in(scope.call.code).of_iterable(scope.call.position)
    return all(_is_unshared(each, scope, generators) for each in origins)


def _is_unshared(origin: Parameter | Result | None, scope: _Scope, generators: Sequence[Call]) -> bool:
    """Whether a value comes straight from a call of the last generator's function."""
    if origin is None:
        return False
    if isinstance(origin, Parameter):
        if origin.name not in scope.arguments:
            return False
        origins, scope = scope.arguments[origin.name]
    elif any(_function_of(origin, scope.call) is wrapper for wrapper in (enumerate, islice)):
        origins = origin.arguments.get(0, [None])
    else:
        inner = _enter(generators[-1], origin, scope)
        return inner is not None and _loop_reads_alone(inner, generators[:-1])
    return all(_is_unshared(each, scope, generators) for each in origins)


def _enter(call: Call, result: Result | None, caller: _Scope) -> _Scope | None:
    """Returns the scope of `call`, if `result` calls that very function and not a decorator around it."""
    if result is None:
        return None
    function = _function_of(result, caller.call)
    if type(function) is not FunctionType or function.__code__ is not call.code:
        return None
    first = 1 if result.path[0] == "self" else 0
    names: dict[int | str, str] = dict(enumerate(call.code.co_varnames[first : call.code.co_argcount]))
    return _Scope(call, {names.get(key, str(key)): (each, caller) for key, each in result.arguments.items()})


def _function_of(result: Result, caller: Call) -> object:
    """Looks up `name`, `module.name` or `self.name`, without running any of the program's code."""
    name, *attributes = result.path
    if name == "self":
        owner = caller.global_names.get(caller.code.co_qualname.rpartition(".")[0])
        if not isinstance(owner, type) or len(attributes) != 1 or type.__subclasses__(owner):
            return None  # A subclass may override the method.
        return getattr_static(owner, attributes[0], None)
    found = caller.global_names.get(name, getattr(builtins, name, None))
    for attribute in attributes:
        found = vars(found).get(attribute) if type(found) is ModuleType else None
    return found
