"""Global CLI options, and parsers for durations, sizes, times, headers and positions."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Group, Parameter

from plait.config.settings import parse_size

if TYPE_CHECKING:
    from plait.client.reader import Position

GLOBAL_GROUP = Group("Global options", sort_key=100)
DURATION = re.compile(r"\s*(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|w)\s*")
DURATION_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}


@Parameter(name="*", group=GLOBAL_GROUP)
@dataclass(frozen=True)
class Options:
    """Options of every command that connects to a broker."""

    server: Annotated[str, Parameter(env_var="PLAIT_SERVER", help="Broker address, as HOST:PORT.")] = (
        "127.0.0.1:4150"
    )
    namespace: Annotated[str, Parameter(env_var="PLAIT_NAMESPACE", help="Namespace of the queues and topics.")] = (
        ""
    )
    timeout: Annotated[
        float | None, Parameter(help="Timeout for the whole command, in seconds (exit code 4).")
    ] = None
    json: Annotated[bool, Parameter(negative="", show_default=False, help="Print JSON.")] = False


def parse_duration(text: str) -> float | None:
    """Return a duration such as "30s" in milliseconds, or None if the text is not a duration."""
    match = DURATION.fullmatch(text)
    return None if match is None else float(match[1]) * DURATION_MS[match[2]]


def parse_iso_time(text: str) -> datetime:
    """Parse an ISO 8601 time, UTC by default. Raises ValueError."""
    parsed = datetime.fromisoformat(text)
    return parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)


def duration_ms(type_: Any, tokens: Sequence[Any]) -> int | None:
    """Parse a duration such as "30s" into milliseconds, or "none" into None. Raises ValueError."""
    text = tokens[0].value
    if text == "none":
        return None
    if (milliseconds := parse_duration(text)) is None:
        raise ValueError("expected a duration such as 250ms, 30s, 15m, 12h, 7d, or none")
    return round(milliseconds)


def format_duration(milliseconds: int) -> str:
    """Format a duration in the largest unit that is exact, such as "30d"."""
    for unit in ("w", "d", "h", "m", "s"):
        if milliseconds and milliseconds % DURATION_MS[unit] == 0:
            return f"{milliseconds // DURATION_MS[unit]}{unit}"
    return f"{milliseconds}ms"


def size_bytes(type_: Any, tokens: Sequence[Any]) -> int | None:
    """Parse a size such as "64KiB" into bytes, or "none" into None. Raises ValueError."""
    text = tokens[0].value
    return None if text == "none" else parse_size(text)


def time_ms(type_: Any, tokens: Sequence[Any]) -> int:
    """Parse an ISO 8601 time (UTC by default) into Unix milliseconds. Raises ValueError."""
    text = tokens[0].value
    try:
        return round(parse_iso_time(text).timestamp() * 1_000)
    except ValueError:
        raise ValueError(f"expected a time such as 2026-01-31T12:00:00Z, got {text!r}") from None


def flags_given(options: Any) -> list[str]:
    """Return the flags of an options dataclass whose values differ from their defaults."""
    names = [each.name for each in fields(options) if getattr(options, each.name) != each.default]
    return [f"--{name.strip('_').replace('_', '-')}" for name in names]


def parse_header(text: str) -> tuple[str, bytes]:
    """Parse a header given as NAME=VALUE. Raises ValueError."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise ValueError(f"expected a header as NAME=VALUE, got {text!r}")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise ValueError(f"a header name must be UTF-8, got {os.fsencode(name)!r}") from None
    return name, os.fsencode(value)


def parse_position(text: str | None) -> Position | None:
    """Parse a topic position: "beginning", "end", an offset or an ISO 8601 time. Raises ValueError."""
    if text is None or text in ("beginning", "end"):
        return text  # type: ignore[return-value]  # mypy does not narrow to the literals
    if text.isascii() and text.isdigit():
        return int(text)
    with suppress(ValueError):
        return parse_iso_time(text)
    raise ValueError(f"expected beginning, end, an offset or a time such as 2026-01-31T12:00:00Z, got {text!r}")


NOT_GIVEN = -1
"""Default of an omitted flag. None is not used, because it means that the user passed "none"."""
Duration = Annotated[int | None, Parameter(converter=duration_ms, metavar="DURATION", show_default=False)]
Size = Annotated[int | None, Parameter(converter=size_bytes, metavar="SIZE", show_default=False)]
Flag = Annotated[bool, Parameter(negative="")]
HiddenAlias = Annotated[bool, Parameter(negative="", show=False)]
Time = Annotated[int, Parameter(converter=time_ms, metavar="TIME", show_default=False)]
