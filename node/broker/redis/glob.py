"""Redis's glob patterns over bytes: `*`, `?`, `[a-z]`, `[^a]` and backslash escapes."""

from __future__ import annotations

import re

_TOKEN = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\(.)|(.)", re.DOTALL)
_CLASS_ITEM = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def compile_glob(pattern: bytes) -> re.Pattern[bytes]:
    """Return an expression for `fullmatch`. Every pattern is valid, and matching never takes exponential time."""
    segments: list[list[bytes]] = [[]]  # the parts between stars
    for token in _TOKEN.finditer(pattern):
        negated, members, escaped, plain = token.groups()
        if members is not None:
            segments[-1].append(_character_class(members, bool(negated)))
        elif plain == b"*":
            segments.append([])
        else:
            segments[-1].append(b"." if plain == b"?" else re.escape(escaped or plain))
    first, *rest = (b"".join(segment) for segment in segments)
    # The earliest match of a middle segment is always the best one, so atomic groups can forbid backtracking.
    middle = b"".join(b"(?>.*?%b)" % segment for segment in rest[:-1] if segment)
    return re.compile(first + middle + (b".*" + rest[-1] if rest else b""), re.DOTALL)


def _character_class(members: bytes, negated: bool) -> bytes:
    if not members:
        return b"." if negated else b"(?!)"
    ranges = []
    for escaped, low, high, plain in _CLASS_ITEM.findall(members):
        ends = escaped or plain or low + high
        ranges.append(b"\\x%02x-\\x%02x" % (min(ends), max(ends)))
    return b"[%b%b]" % (b"^" if negated else b"", b"".join(ranges))
