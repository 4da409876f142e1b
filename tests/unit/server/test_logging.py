"""Broker log formats and rate limiting."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
import structlog

from server import logging
from server.logging import EVENTS_MAX, REPEAT_WINDOW_S, REPEATS_MAX, RepeatFilter


@pytest.fixture(autouse=True)
def former_settings() -> Iterator[None]:
    before = structlog.get_config()
    yield
    structlog.configure(**before)
    logging._node.clear()


def test_json_lines_have_time_level_logger_event_and_node_first(capsys: pytest.CaptureFixture[str]) -> None:
    logging.configure("json", "info")
    logger = structlog.get_logger("plait.test")
    logger.info("before")
    logging.set_node(7)
    logger.warning("it happened", partition="orders/0", why={"a": [1]})
    logger.debug("nobody sees this")
    first, second = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert "node_id" not in first
    assert list(second) == ["time", "level", "logger", "event", "node_id", "partition", "why"]
    assert second | {"time": ""} == {
        "time": "",
        "level": "warning",
        "logger": "plait.test",
        "event": "it happened",
        "node_id": 7,
        "partition": "orders/0",
        "why": {"a": [1]},
    }


def test_a_traceback_is_part_of_its_line(capsys: pytest.CaptureFixture[str]) -> None:
    logging.configure("json", "info")
    try:
        raise ValueError("a\nb")
    except ValueError as error:
        structlog.get_logger("plait.test").error("failed", exc_info=error)
    (line,) = capsys.readouterr().err.splitlines()
    assert "ValueError: a\nb" in json.loads(line)["exception"]


def test_text_format_has_the_same_fields(capsys: pytest.CaptureFixture[str]) -> None:
    logging.configure("console", "info")
    structlog.get_logger("plait.test").info("it happened", partition="orders/0")
    line = capsys.readouterr().err
    assert "[info     ] it happened" in line
    assert "partition=orders/0" in line


def test_flood_is_suppressed_and_reported(capsys: pytest.CaptureFixture[str]) -> None:
    logging.configure("json", "info")
    logger = structlog.get_logger("plait.test")
    for number in range(3 * REPEATS_MAX):
        logger.info("again", number=number)
    logger.info("another")
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert [line["event"] for line in lines] == ["again"] * REPEATS_MAX + ["another"]


def test_suppressed_events_are_counted() -> None:
    floods = RepeatFilter()
    assert all(floods.admits("a", 5.0) == (True, 0) for _ in range(REPEATS_MAX))
    assert [floods.admits("a", 6.0) for _ in range(3)] == [(False, 0)] * 3
    assert floods.admits("b", 6.0) == (True, 0)
    assert floods.admits("a", 5.0 + REPEAT_WINDOW_S) == (True, 3)
    assert floods.admits("a", 5.0 + REPEAT_WINDOW_S) == (True, 0)


def test_unique_events_use_bounded_memory() -> None:
    floods = RepeatFilter()
    for number in range(3 * EVENTS_MAX):
        floods.admits(str(number), 0.0)
    assert len(floods._counts) <= EVENTS_MAX


@pytest.mark.parametrize("form", ["console", "json"])
def test_client_text_cannot_control_the_terminal_or_forge_events(
    form: str, capsys: pytest.CaptureFixture[str]
) -> None:
    logging.configure(form, "info")
    text = "a\x1b[2J\x9b\u202e"
    error = ValueError(f"{text}\nforged")
    structlog.get_logger("plait.test").error("failed", client=text, clients=[text], exc_info=error)
    first, *others = capsys.readouterr().err.rstrip().split("\n")
    assert first.isprintable()
    assert "[2J" in first
    assert all(line.isprintable() and line.startswith("  ") for line in others)
