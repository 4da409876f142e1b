"""Sorting in the management API's lists."""

from gateways.amqp.management.listing import _sort_key


def test_missing_values_come_before_numbers_and_numbers_before_text():
    rows = [{"a": {"b": "text"}}, {"a": {"b": 10}}, {"a": 5}, {"a": {"b": 9.5}}]
    assert sorted(rows, key=lambda row: _sort_key(row, "a.b")) == [rows[2], rows[3], rows[1], rows[0]]
