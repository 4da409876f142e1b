"""Broker logging: rate-limited console or JSON lines on stderr."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import MutableMapping
from typing import Any, TextIO, cast

import msgspec
import structlog

from plait.common.escaping import escape, escape_json

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
REPEATS_MAX = 100
"""Maximum repeats of a log message per `REPEAT_WINDOW_S`.

Further ones are dropped. The next one that is written reports their number in the field `left_out`.
"""
REPEAT_WINDOW_S = 10
EVENTS_MAX = 1_000
"""Maximum distinct log messages that the rate repeats tracks, which bounds its memory."""
_AUDIT_LOGGER = "plait.audit"
"""This logger's lines are written whatever the configured level."""
_NEVER_LIMITED = ("administrative request", "administrative outcome")
"""Audit events.

They bypass the rate limit, unless a `routine` field marks them as an application's ordinary work.
"""

Event = MutableMapping[str, Any]


class _Window(msgspec.Struct):
    """One event's lines since `began_s`, and those suppressed since its last line."""

    began_s: float
    written: int = 0
    suppressed: int = 0


class RepeatFilter:
    """Suppresses log events that repeat too often."""

    def __init__(self) -> None:
        self._counts: dict[str, _Window] = {}  # by event

    def admits(self, event: str, now_s: float) -> tuple[bool, int]:
        """Return whether to write this event, and how many suppressed occurrences to report with it."""
        if event not in self._counts and len(self._counts) >= EVENTS_MAX:
            self._counts.clear()
        window = self._counts.setdefault(event, _Window(now_s))
        if now_s - window.began_s >= REPEAT_WINDOW_S:
            window.began_s = now_s
            window.written = 0
        if window.written >= REPEATS_MAX:
            window.suppressed += 1
            return False, 0
        suppressed = window.suppressed
        window.suppressed = 0
        window.written += 1
        return True, suppressed


class _StreamLogger:
    """A named structlog sink that writes rendered lines to a stream."""

    def __init__(self, stream: TextIO, name: str) -> None:
        self.name = name
        self._stream = stream

    def msg(self, line: str) -> None:
        self._stream.write(line + "\n")
        self._stream.flush()

    debug = info = warning = error = critical = msg


_node: dict[str, Any] = {}


def set_node(node_id: int) -> None:
    """Add the node ID to all later JSON log lines."""
    _node["node_id"] = node_id


def configure(log_format: str, level: str, shard: int | None = None) -> None:
    """Configure structlog with a format ("console" or "json") and a minimum level. Each line names the shard."""
    repeats = RepeatFilter()

    def rate_limit(_: Any, method: str, event: Event) -> Event:
        if method == "debug" or (event.get("event") in _NEVER_LIMITED and "routine" not in event):
            return event
        is_admitted, suppressed = repeats.admits(str(event.get("event")), time.monotonic())
        if not is_admitted:
            raise structlog.DropEvent
        if suppressed:
            event["left_out"] = suppressed
        return event

    def bind(sink: _StreamLogger, **arguments: Any) -> Any:
        """Create a logger that filters by level. structlog calls this in place of a wrapper class."""
        lowest = logging.INFO if sink.name == _AUDIT_LOGGER else LEVELS[level]
        return structlog.make_filtering_bound_logger(lowest)(sink, **arguments)  # type: ignore[call-arg]  # a protocol

    processors: list[Any] = [rate_limit, structlog.processors.TimeStamper(fmt="iso", utc=True, key="time")]
    if shard is not None:
        processors.append(lambda _, method, event: {**event, "shard": shard})
    if log_format == "json":
        processors += [_json_fields, structlog.processors.format_exc_info, _json_line]
    else:
        plain = structlog.dev.plain_traceback
        colors = sys.stderr.isatty()
        console = structlog.dev.ConsoleRenderer(
            colors=colors, exception_formatter=plain, pad_event_to=28, timestamp_key="time"
        )
        processors += [
            structlog.processors.add_log_level,
            structlog.processors.format_exc_info,
            _escape_fields,
            console,
        ]
    structlog.configure(
        processors=processors,
        wrapper_class=cast(Any, bind),
        logger_factory=lambda *names: _StreamLogger(sys.stderr, str(names[0]) if names else "plait"),
        cache_logger_on_first_use=True,
    )


def _escape_fields(_: Any, method: str, event: Event) -> Event:
    """Escape control characters in string fields. Other values are safe, because they are printed with `repr`."""
    for name, value in event.items():
        if name == "exception":  # indented, so that no line of an error message can pass for an event
            event[name] = "\n".join(f"  {escape(line)}" for line in str(value).split("\n"))
        elif isinstance(value, str):
            event[name] = escape(value)
    return event


def _json_fields(logger: Any, method: str, event: Event) -> Event:
    """Put the common fields first, in a fixed order, followed by the event's own fields."""
    rest = dict(event)
    common = {
        "time": rest.pop("time"),
        "level": method,
        "logger": logger.name,
        "event": rest.pop("event"),
        **_node,
    }
    return {**common, **rest}


def _json_line(_: Any, method: str, event: Event) -> str:
    return escape_json(msgspec.json.encode(event, enc_hook=str)).decode()
