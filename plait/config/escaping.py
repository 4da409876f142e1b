"""Escape characters that a terminal would act on, so that client-supplied text is only displayed."""

from __future__ import annotations

import re

# C0 and C1 controls, line separators, bidirectional overrides and lone surrogates
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def escape(text: str) -> str:
    """Escape control characters, including newlines, as in a Python string literal."""
    return _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text)


def escape_bytes(data: bytes) -> str:
    """Decode bytes, escaping control characters and invalid UTF-8."""
    return escape(data.decode(errors="backslashreplace"))


def escape_json(document: bytes) -> bytes:
    """Escape the control characters that JSON encoders leave as they are (U+007F and above)."""
    if document.isascii() and b"\x7f" not in document:
        return document
    return _CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", document.decode()).encode()
