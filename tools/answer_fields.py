"""A plug-in for mypy, which refuses a misspelt field of a `TypedDict` in two more places.

mypy itself checks `answer["field"]`. But it accepts `answer.get("misspelt")`, and cannot know that the
columns of `show_rows` are fields. At run time, both would look as if the broker had not sent the field.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.nodes import CallExpr, MemberExpr
from mypy.plugin import FunctionContext, MethodContext, Plugin
from mypy.plugins.default import DefaultPlugin
from mypy.typeops import try_getting_str_literals_from_type
from mypy.types import (
    Instance,
    NoneType,
    TupleType,
    Type,
    TypedDictType,
    flatten_nested_unions,
    get_proper_type,
    get_proper_types,
)


class AnswerFields(Plugin):
    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        if fullname != "typing.Mapping.get":
            return None
        # mypy calls only one hook, and its own finds the type of the field.
        own_hook = DefaultPlugin(self.options).get_method_hook(fullname)
        assert own_hook is not None
        return partial(_check_get, own_hook)

    def get_function_hook(self, fullname: str) -> Callable[[FunctionContext], Type] | None:
        return _check_columns if fullname == "rivven_cli.output.show_rows" else None


def _check_get(own_hook: Callable[[MethodContext], Type], call: MethodContext) -> Type:
    """mypy calls this for each member of a union. It is enough that one of them has the field."""
    if not isinstance(call.type, TypedDictType) or not call.arg_types or not call.arg_types[0]:
        return own_hook(call)
    fields = try_getting_str_literals_from_type(call.arg_types[0][0]) or []
    members = [call.type]
    if isinstance(call.context, CallExpr) and isinstance(call.context.callee, MemberExpr):
        members += _typed_dicts(call.api.get_expression_type(call.context.callee.expr))
    _require_fields(call, members, fields)
    if fields and call.type.items.keys().isdisjoint(fields):
        defaults = [each for given in call.arg_types[1:] for each in given]
        return defaults[0] if defaults else NoneType()
    return own_hook(call)


def _check_columns(call: FunctionContext) -> Type:
    """Knows the columns if they are a tuple in the call, or a constant that is `Final`."""
    _, rows, columns = (get_proper_type(given[0]) if given else None for given in call.arg_types)
    if not isinstance(columns, TupleType):
        return call.default_return_type
    if isinstance(rows, Instance) and rows.args and (members := list(_typed_dicts(rows.args[0]))):
        for column in columns.items:
            _require_fields(call, members, try_getting_str_literals_from_type(column) or [])
    return call.default_return_type


def _typed_dicts(union: Type) -> Iterator[TypedDictType]:
    members = get_proper_types(flatten_nested_unions([union]))
    return (each for each in members if isinstance(each, TypedDictType))


def _require_fields(
    call: FunctionContext | MethodContext, members: list[TypedDictType], fields: list[str]
) -> None:
    for field in fields:
        if not any(field in member.items for member in members):
            name = members[0].fallback.type.name
            call.api.fail(f'TypedDict "{name}" has no key "{field}"', call.context, code=TYPEDDICT_ITEM)


def plugin(_version: str) -> type[Plugin]:
    return AnswerFields
