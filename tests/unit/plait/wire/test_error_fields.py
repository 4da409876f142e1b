"""The typed fields of errors do not disturb a program's own subclasses."""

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
