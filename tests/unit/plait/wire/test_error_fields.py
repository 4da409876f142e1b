"""The typed fields of errors do not disturb a program's own subclasses."""

from dataclasses import dataclass

import pytest

import plait


def test_a_field_reads_the_details():
    error = plait.Overloaded("full", reason="backlog")
    assert (error.reason, error.retry_after_ms, error.details) == ("backlog", 0, {"reason": "backlog"})


@pytest.mark.parametrize("name", ["reason", "records", "stored", "counted", "retry_after_ms"])
def test_a_subclass_may_have_an_attribute_with_the_name_of_a_field(name):
    class OrderFailed(plait.PlaitError):
        def __init__(self, value):
            setattr(self, name, value)
            super().__init__("order failed")

    error = OrderFailed("no stock")
    assert (getattr(error, name), error.details, error.retry_after_s) == ("no stock", {}, 0)


def test_a_dataclass_inherits_no_default_from_a_field():
    @dataclass
    class OrderFailed(plait.LimitReached):
        limit: float
        order_id: int

    assert OrderFailed(0.5, 7).limit == 0.5


def test_a_field_does_not_hide_the_attribute_of_a_mixin():
    class Mixin:
        reason = "mixin"

    class OrderFailed(plait.PlaitError, Mixin):
        pass

    assert OrderFailed("order failed").reason == "mixin"


def test_a_field_of_another_class_is_missing():
    with pytest.raises(AttributeError, match="limit"):
        _ = plait.NotFound("missing").limit
