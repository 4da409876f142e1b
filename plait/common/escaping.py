"""Escape characters that a terminal would act on or hide, so that client-supplied text is only displayed."""

from __future__ import annotations

import re

_CONTROL = re.compile(
    # C0 and C1 controls, line separators, bidirectional controls and lone surrogates
    r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
    # the other characters that Unicode says to draw as nothing
    r"\xad\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200d\u2060-\u206f\u3164\ufe00-\ufe0f\ufeff\uffa0"
    r"\ufff0-\ufffb\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff]"
    # except joiners and emoji selectors after a character that is not ASCII, where they are part of the spelling
    r"(?<![^\x00-\x7f][\u200c\u200d\ufe0e\ufe0f])"
)


def escape(text: str) -> str:
    """Escape control and invisible characters, including newlines, as in a Python string literal."""
    return _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text)


def escape_bytes(data: bytes) -> str:
    """Decode bytes, escaping control characters and invalid UTF-8."""
    return escape(data.decode(errors="backslashreplace"))


def escape_json(document: bytes) -> bytes:
    """Escape the control characters that JSON encoders leave as they are (U+007F and above)."""
    if document.isascii() and b"\x7f" not in document:
        return document
    import json  # importing it would add 3 ms to every start

    return _CONTROL.sub(lambda match: json.dumps(match[0])[1:-1], document.decode()).encode()
