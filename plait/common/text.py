"""Turn the bytes of a user's file into text."""

from __future__ import annotations

import json


def decode_text(data: bytes) -> str:
    """Decode a file as editors and shells save it: UTF-8 or UTF-16, without its byte order mark.

    Raises UnicodeDecodeError, which holds the file's contents.
    """
    return data.decode(json.detect_encoding(data))  # as `json.loads` decodes bytes; the text need not be JSON
