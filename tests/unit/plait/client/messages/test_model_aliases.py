"""Pydantic models read back what they write, whatever their aliases."""

from decimal import Decimal
from typing import Literal

import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, RootModel
from pydantic.dataclasses import dataclass

from plait.client.messages.values import decode_json, encode_value


class Aliased(BaseModel, extra="forbid"):
    both: int = Field(0, alias="Both")
    written: int = Field(0, serialization_alias="Written")
    read: int = Field(0, validation_alias="Read")
    differ: Decimal = Field(0, validation_alias="in", serialization_alias="out")
    choice: int = Field(0, validation_alias=AliasChoices("x", "y"))
    path: int = Field(0, validation_alias=AliasPath("p", 1, "q"))


class Swapped(BaseModel):
    a: int = Field(serialization_alias="b")
    b: int = Field(serialization_alias="a")


class ByName(BaseModel):
    model_config = ConfigDict(validate_by_alias=False, validate_by_name=True)
    number: int = Field(0, alias="Number")


@dataclass
class Point:
    x: int = Field(0, serialization_alias="X")


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = Field(0, serialization_alias="n")


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    tricks: int = Field(0, serialization_alias="n")


class Tree(BaseModel):
    children: list["Tree"] = Field([], serialization_alias="Children")
    named: dict[str, Aliased | None] = {}
    pair: tuple[int, Point] | None = None
    pet: Cat | Dog = Field(Cat(), discriminator="kind")
    either: Swapped | Aliased | int = 0


ALIASED = Aliased.model_validate({"Both": 1, "written": 2, "Read": 3, "in": 4, "y": 5, "p": [0, {"q": 6}]})
TREE = Tree(
    children=[Tree(named={"a": ALIASED, "b": None}, pair=(1, Point(2)), pet=Dog(tricks=3), either=ALIASED)]
)


@pytest.mark.parametrize(
    "value", [ALIASED, Swapped(a=1, b=2), ByName(number=1), TREE, RootModel[list[Tree]]([TREE])]
)
def test_model_round_trips(value):
    assert decode_json(encode_value(value)[0], type(value)) == value
    assert decode_json(encode_value([value])[0], list[type(value)]) == [value]


def test_serialization_aliases_are_sent_and_validation_aliases_are_read():
    assert decode_json(encode_value(ALIASED)[0])["Written"] == 2
    found = decode_json(b'{"written": 2, "in": "0.10", "y": 5}', Aliased)
    assert (found.written, found.differ, found.choice) == (2, Decimal("0.10"), 5)
