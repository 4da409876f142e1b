"""Broker-side message filters, by header values and by wildcard pattern.

Patterns are dot-separated words, as in an AMQP topic exchange (AMQP 0-9-1, 3.1.3.3): "*" matches one word and "#"
matches zero or more. Matching never backtracks, so the size limits below bound its cost.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from plait.wire.batch.records import Record
from plait.wire.batch.varint import varint
from plait.wire.errors import BatchInvalid, SettingInvalid

HEADERS_MAX = 8
HEADER_BYTES_MAX = 256
"""Maximum size of a header name or value in a filter."""
PATTERN_BYTES_MAX = 256
"""Maximum size of a pattern. Longer keys and header values never match."""
SEARCH_BYTES = 1 << 20
"""Bytes of a batch searched at a time for a filter's headers, so that other threads can run in between."""
_ONE, _MANY = b"*", b"#"


class Filter:
    """Selects messages that have all the given header values and whose key, or named header, matches a pattern."""

    __slots__ = ("header", "headers", "pattern")

    def __init__(
        self, headers: Mapping[str, str | bytes] | None = None, *, pattern: str = "", header: str = ""
    ) -> None:
        """Create a filter. Raises SettingInvalid.

        `pattern` is matched against the key, or against the value of `header` if one is given. An empty pattern
        matches every message.
        """
        self.headers = _checked_headers(headers or {})
        self.pattern = pattern
        self.header = header
        if not isinstance(pattern, str) or len(pattern.encode("utf-8", "replace")) > PATTERN_BYTES_MAX:
            raise SettingInvalid(f"a filter's pattern must be a string of at most {PATTERN_BYTES_MAX} bytes")
        if not isinstance(header, str) or len(header.encode("utf-8", "replace")) > HEADER_BYTES_MAX:
            raise SettingInvalid(f"a filter's header must be a string of at most {HEADER_BYTES_MAX} bytes")
        if not self.headers and not pattern:
            raise SettingInvalid("a filter needs headers or a pattern; omit the filter to receive all messages")
        if header and not pattern:
            raise SettingInvalid("a filter's header selects the value to match, so it also needs a pattern")

    def plain(self) -> dict[str, Any]:
        """Return the filter as a canonical dict of plain values."""
        found: dict[str, Any] = {}
        if self.headers:
            found["headers"] = [[name, value] for name, value in self.headers]
        if self.pattern:
            found["pattern"] = self.pattern
        if self.header:
            found["header"] = self.header
        return found

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Filter) and self.plain() == other.plain()

    def __hash__(self) -> int:
        return hash((self.headers, self.pattern, self.header))

    def __repr__(self) -> str:
        parts = [", ".join(f"{name}={value.decode('utf-8', 'replace')}" for name, value in self.headers)]
        if self.pattern:
            parts.append(f"{self.header or 'key'} like {self.pattern}")
        return " and ".join(part for part in parts if part)


def filter_from(plain: Any) -> Filter:
    """Rebuild a filter from the result of `Filter.plain`. Raises SettingInvalid."""
    if isinstance(plain, Filter):
        return plain
    if not isinstance(plain, dict) or not plain.keys() <= {"headers", "pattern", "header"}:
        raise SettingInvalid("a filter must be a map with no keys other than headers, pattern and header")
    headers = plain.get("headers", [])
    if not isinstance(headers, list) or not all(isinstance(each, list) and len(each) == 2 for each in headers):
        raise SettingInvalid("a filter's headers must be a list of [name, value] pairs")
    if not all(isinstance(name, str) for name, _ in headers):
        raise SettingInvalid("a filter's header names must be strings")
    return Filter(dict(headers), pattern=plain.get("pattern", ""), header=plain.get("header", ""))


def _checked_headers(headers: Mapping[str, str | bytes]) -> tuple[tuple[str, bytes], ...]:
    found = []
    for name, value in sorted(headers.items()):
        if not isinstance(value, str | bytes):
            raise SettingInvalid(f"header {name!r:.100} of a filter must be text or bytes")
        try:
            encoded = value.encode() if isinstance(value, str) else value
        except UnicodeEncodeError:
            raise SettingInvalid(f"header {name!r:.100} of a filter is not valid UTF-8; pass bytes") from None
        if not 0 < len(name.encode("utf-8", "replace")) <= HEADER_BYTES_MAX or len(encoded) > HEADER_BYTES_MAX:
            raise SettingInvalid(f"names and values of a filter's headers have at most {HEADER_BYTES_MAX} bytes")
        found.append((name, encoded))
    if len(found) > HEADERS_MAX:
        raise SettingInvalid(f"a filter names at most {HEADERS_MAX} headers, not {len(found)}")
    return tuple(found)


class Matcher:
    """A compiled Filter."""

    __slots__ = ("_header", "_headers", "_needles", "_pattern")

    def __init__(self, wanted: Filter) -> None:
        self._headers = wanted.headers
        self._header = wanted.header
        self._pattern = Pattern(wanted.pattern) if wanted.pattern else None
        self._needles = [_encoded(name) + _encoded(value) for name, value in wanted.headers]

    def may_match(self, body: bytes) -> bool:
        """Return False if a fast byte search shows that no record in a decompressed batch can match."""
        return all(_contains(body, needle) for needle in self._needles)

    def matches(self, record: Record) -> bool:
        """Return whether a record passes the filter. Corrupt headers never match."""
        if not self._headers and not self._header:
            assert self._pattern is not None, "a filter without headers has a pattern"
            return self._pattern.matches(record.key or b"")
        try:
            pairs = record.headers
        except BatchInvalid:
            return False
        if self._headers and not all(each in pairs for each in self._headers):
            return False
        if self._pattern is None:
            return True
        if not self._header:
            return self._pattern.matches(record.key or b"")
        return any(name == self._header and self._pattern.matches(value or b"") for name, value in pairs)


class Pattern:
    """A wildcard pattern compiled to a bit-parallel automaton. Bit n means that the first n parts have matched.

    Consecutive "#" parts are merged, so each word needs at most one empty transition.
    """

    __slots__ = ("_end", "_exact", "_many", "_one", "_words")

    def __init__(self, pattern: str) -> None:
        parts: list[bytes] = []
        for part in pattern.encode("utf-8", "replace").split(b"."):
            if part != _MANY or not parts or parts[-1] != _MANY:
                parts.append(part)
        self._exact = None if _ONE in parts or _MANY in parts else b".".join(parts)
        self._words: dict[bytes, int] = {}
        self._one = self._many = 0
        for index, part in enumerate(parts):
            if part == _ONE:
                self._one |= 1 << index
            elif part == _MANY:
                self._many |= 1 << index
            else:
                self._words[part] = self._words.get(part, 0) | 1 << index
        self._end = 1 << len(parts)

    def matches(self, text: bytes) -> bool:
        if self._exact is not None:
            return text == self._exact
        one, many, words = self._one, self._many, self._words
        states = 1 | (1 & many) << 1
        trailing_many = many & self._end >> 1
        for word in text.split(b".") if text else ():
            if states & trailing_many:  # it matches all remaining words
                return True
            states = (states & (one | words.get(word, 0))) << 1 | (states & many)
            states |= (states & many) << 1
            if not states:
                return False
        return bool(states & self._end)


def _contains(body: bytes, needle: bytes) -> bool:
    """Search a batch in chunks, so that other threads can run in between."""
    return any(
        body.find(needle, at, at + SEARCH_BYTES + len(needle)) >= 0 for at in range(0, len(body), SEARCH_BYTES)
    )


def _encoded(text: str | bytes) -> bytes:
    """Encode a header name or value as it appears in a record."""
    content = text.encode("utf-8", "replace") if isinstance(text, str) else text
    return varint(len(content)) + content
