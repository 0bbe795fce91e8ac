"""A pydantic model reads back what it wrote, or is refused."""

import dataclasses
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated, Any

import pytest
from pydantic import (
    AliasChoices,
    AliasGenerator,
    BaseModel,
    Field,
    RootModel,
    SecretStr,
    computed_field,
    field_serializer,
    field_validator,
    model_validator,
)

from rivven_client import JsonSchema, Model, Refused
from rivven_client.formats.plain_models import PlainWriter


@pytest.fixture(params=[Model, JsonSchema])
def make(request):
    """Returns the functions with which a format of a model writes and reads."""

    def functions(model):
        made = request.param(model)
        return (made.dump, made.load) if request.param is Model else (made.encode, made.reader("", list))

    return functions


class Renamed(BaseModel, populate_by_name=True):
    cents: int = Field(0, serialization_alias="amount")


class Nested(BaseModel):
    refunds: dict[str, list[Renamed | None]] = {}


class Generated(BaseModel, alias_generator=AliasGenerator(serialization_alias=str.upper)):
    cents: int = 0


class ByNameOnly(BaseModel, validate_by_alias=False, validate_by_name=True):
    cents: int = Field(0, alias="amount")


@dataclasses.dataclass
class Line:
    cents: Annotated[int, Field(serialization_alias="amount")] = 0


class WithDataclass(BaseModel):
    line: Line


@pytest.mark.parametrize("model", [Renamed, Nested, Generated, ByNameOnly, WithDataclass])
def test_model_that_does_not_read_an_alias_that_it_writes_is_refused(make, model):
    with pytest.raises(Refused, match="cents"):
        make(model)


class OtherInput(BaseModel):
    field: str = Field("", validation_alias="theirs")


class Hidden(BaseModel):
    field: SecretStr


class Infinite(BaseModel):
    note: str
    field: float


class Scaled(BaseModel):
    field: str

    @field_validator("field")
    @classmethod
    def double(cls, given):
        return 2 * given


class Unwritten(BaseModel):
    field: str = Field(exclude=True)


@pytest.mark.parametrize(
    "value",
    [
        OtherInput(theirs="canary"),
        Hidden(field="canary"),
        Infinite(note="canary", field=float("inf")),
        Scaled(field="canary"),
        Unwritten(field="canary"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_value_that_would_not_read_back_is_refused_without_showing_it(make, value):
    write, _ = make(type(value))
    with pytest.raises(Refused, match="the field field") as raised:
        write(value)
    assert "canary" not in str(raised.value) and raised.value.__context__ is None


def test_model_for_the_records_of_others_still_reads_them(make):
    _, read = make(OtherInput)
    assert read(b'{"theirs": "x"}').field == "x"


class Faithful(BaseModel):
    cents: int = Field(serialization_alias="amount", validation_alias=AliasChoices("amount", "cents"))
    number: int = Field(alias="id")
    token: SecretStr
    stars: str = "**********"
    tags: set[int] = {8, 0, 16}
    anything: Any = (1, datetime(2026, 1, 1, tzinfo=UTC))
    cache: int = Field(0, exclude=True)

    @field_serializer("token", when_used="json")
    def reveal(self, token):
        return token.get_secret_value()

    @computed_field
    def euros(self) -> float:
        return self.cents / 100


class Extended(Faithful):
    note: str = "more"


class RenamesItself(BaseModel):
    cents: int = Field(0, serialization_alias="amount")

    @model_validator(mode="before")
    @classmethod
    def rename(cls, given):
        return {"cents": given.get("amount", given.get("cents"))}


def test_models_that_read_back_are_written(make):
    write, read = make(Faithful)
    for kind in (Faithful, Extended):
        back = read(write(kind(cents=500, id=7, token="t", cache=1)))
        assert (back.cents, back.number, back.token.get_secret_value()) == (500, 7, "t")
    for value in (RenamesItself(cents=500), RootModel[dict[str, int]]({"**********": 1})):
        write, read = make(type(value))
        assert read(write(value)) == value


class Unit(StrEnum):
    PIECE = "piece"


class Item(BaseModel):
    name: str = "tea"
    unit: Unit = Unit.PIECE
    weight: float | None = 1.5


class Basket(BaseModel, frozen=True):
    number: int = Field(7, alias="id")
    at: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    name: str | None = "mine"
    note: str | None = None
    first: Item | None = None
    items: list[Item] = Field(default_factory=list)


def test_valid_value_of_a_plain_model_is_written_without_being_read_back():
    basket = Basket(items=[Item()])
    assert Basket.model_validate_json(PlainWriter(Basket).write(basket)) == basket


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("change", [{"name": None}, {"name": 7}, {"unit": "ton"}, {"weight": float("nan")}])
def test_value_of_a_plain_model_that_would_not_read_back_is_refused(make, change):
    write, _ = make(Basket)
    with pytest.raises(Refused, match="the field items"):
        write(Basket(items=[Item().model_copy(update=change)]))
