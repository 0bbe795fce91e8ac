"""The errors of both validation libraries read the same, and repeat no value."""

from typing import Annotated, Literal

import msgspec
import pydantic
import pytest

from rivven.config.validation_messages import from_msgspec, from_pydantic


class AsStruct(msgspec.Struct, forbid_unknown_fields=True):
    name: Annotated[str, msgspec.Meta(max_length=3, pattern=r"^\w*$")]
    sizes: tuple[Annotated[int, msgspec.Meta(ge=1)], ...] = ()
    labels: dict[str, str] | None = None
    kind: Literal["a"] = "a"


class AsModel(pydantic.BaseModel, extra="forbid"):
    name: Annotated[str, pydantic.Field(max_length=3, pattern=r"^\w*$")]
    sizes: tuple[Annotated[int, pydantic.Field(ge=1)], ...] = ()
    labels: dict[str, str] | None = None
    kind: Literal["a"] = "a"


def reasons(given):
    with pytest.raises(msgspec.ValidationError) as one:
        msgspec.convert(given, AsStruct)
    with pytest.raises(pydantic.ValidationError) as other:
        AsModel.model_validate(given)
    [detail] = other.value.errors()
    return {from_msgspec(one.value), (detail["loc"], from_pydantic(detail))}


@pytest.mark.parametrize(
    ("given", "path", "reason"),
    [
        ("text", (), "must be a mapping of keys to values"),
        ({}, ("name",), "is required"),
        ({"name": []}, ("name",), "must be a text"),
        ({"name": "long"}, ("name",), "must have at most 3 characters"),
        ({"name": "-"}, ("name",), r"must match ^\w*$"),
        ({"name": "a", "b`\n": 1}, ("b`\n",), "unknown key"),
        ({"name": "a", "sizes": 1}, ("sizes",), "must be a list"),
        ({"name": "a", "sizes": [1, 0]}, ("sizes", 1), "must be at least 1"),
        ({"name": "a", "sizes": ["x"]}, ("sizes", 0), "must be a whole number"),
        ({"name": "a", "labels": "x"}, ("labels",), "must be a mapping of keys to values"),
    ],
)
def test_both_validation_libraries_give_the_same_error_reason(given, path, reason):
    assert reasons(given) == {(path, reason)}


def test_validation_error_for_a_wrong_choice_does_not_quote_the_value():
    assert "hunter2" not in str(reasons({"name": "a", "kind": "hunter2"}))
