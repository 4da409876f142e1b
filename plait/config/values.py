"""Parse and format the durations, sizes and booleans of CLI flags and broker settings."""

from __future__ import annotations

import re

NUMBER = r"(\d+(?:\.\d+)?|\.\d+)"
VALUE_MAX = (1 << 63) - 1
"""Largest number of bytes or milliseconds."""

DURATION_MS = {
    name: milliseconds
    for names, milliseconds in (
        ("w wk wks week weeks", 604_800_000),
        ("d day days", 86_400_000),
        ("h hr hrs hour hours", 3_600_000),
        ("m min mins minute minutes", 60_000),
        ("s sec secs second seconds", 1_000),
        ("ms msec msecs millisecond milliseconds", 1),
    )
    for name in names.split()
}
DURATION_PART = re.compile(rf"{NUMBER}\s*([A-Za-z]+)\s*")
DURATION = re.compile(rf"(?:{DURATION_PART.pattern})+")

SIZE_UNITS = {"": 1, "b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", start=1)
    for suffix, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}
SIZE = re.compile(rf"\s*{NUMBER}\s*([A-Za-z]*)\s*")

BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def parse_duration_ms(text: str) -> int:
    """Parse a duration such as "30s", "1h30m" or "2 days". Only 0 needs no unit. Raises ValueError."""
    text = text.strip()
    if text == "0":
        return 0
    if re.fullmatch(NUMBER, text):
        raise ValueError(f"a duration needs a unit, such as {text}s or {text}ms")
    parts = DURATION_PART.findall(text) if DURATION.fullmatch(text) else []
    if not parts or any(unit.lower() not in DURATION_MS for _, unit in parts):
        raise ValueError("expected a duration such as 250ms, 30s, 5min, 1h30m or 7d")
    if any(unit == "M" for _, unit in parts):  # a retention of one minute instead of one month deletes data
        raise ValueError("M could mean minutes or months; write minutes as 5m and months as 30d")
    total_ms = sum(float(number) * DURATION_MS[unit.lower()] for number, unit in parts)
    if total_ms > VALUE_MAX:
        raise ValueError("the duration is too long")
    return round(total_ms)


def parse_seconds(text: str) -> float:
    """Parse a duration, or a number of seconds without a unit. Raises ValueError."""
    try:
        seconds = float(text)
    except ValueError:
        return parse_duration_ms(text) / 1_000
    if not seconds >= 0:  # also true for NaN
        raise ValueError("expected 0 or more seconds")
    return seconds


def format_duration(milliseconds: int) -> str:
    """Format a duration in the largest unit that is exact, such as "30d"."""
    for unit in ("w", "d", "h", "m", "s"):
        if milliseconds and milliseconds % DURATION_MS[unit] == 0:
            return f"{milliseconds // DURATION_MS[unit]}{unit}"
    return f"{milliseconds}ms"


def parse_size(text: str) -> int:
    """Parse a size into whole bytes. 1G and 1GB are decimal; 1Gi and 1GiB are binary. Raises ValueError."""
    match = SIZE.fullmatch(text)
    factor = SIZE_UNITS.get(match[2].lower()) if match else None
    if match is None or factor is None or (factor == 1 and "." in match[1]):
        raise ValueError("expected a number of bytes, such as 65536, 512MiB, 1.5GB, 1G or 1Gi")
    whole, _, decimals = match[1].partition(".")
    size_bytes: int = int(whole + decimals) * factor // 10 ** len(decimals)
    if size_bytes > VALUE_MAX:
        raise ValueError("the size is too large")
    return size_bytes


def format_size(size_bytes: int) -> str:
    """Format a size in the largest binary unit that is exact, such as "32MiB"."""
    for unit, factor in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes and size_bytes % factor == 0:
            return f"{size_bytes // factor}{unit}"
    return str(size_bytes)


def is_none(text: str) -> bool:
    """Return whether the text is the keyword that removes a limit."""
    return text.strip().lower() == "none"
