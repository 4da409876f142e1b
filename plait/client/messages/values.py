"""Conversion between application values and message bytes.

Bytes are sent unchanged, text as UTF-8, and structured values as JSON. Pydantic models are recognised by their
attributes, so encoding never imports pydantic.
"""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import is_dataclass
from typing import Any, ClassVar, Protocol

import msgspec

from plait.client.messages.decoders import decoder_for, type_name
from plait.wire import Buffer

CONTENT_TYPE = "content-type"
"""The header that holds the media type of a message's value."""
JSON = "application/json"
_MASK = "**********"
"""What pydantic writes instead of a secret."""


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _PydanticModel(Protocol):
    def model_dump_json(self) -> str: ...


Text = Buffer | str
"""A key or header value: bytes, or text that is sent as UTF-8."""
Value = Text | Mapping[Any, Any] | list[Any] | _Dataclass | msgspec.Struct | _PydanticModel
"""A message value: bytes, text, or a dict, list, dataclass, msgspec Struct or pydantic model to send as JSON."""


def encode_text(content: object, field: str) -> bytes:
    """Convert bytes or text to bytes. Raises TypeError, or ValueError for text that has no UTF-8 form."""
    if type(content) is bytes:
        return content
    if isinstance(content, str):
        try:
            return content.encode()
        except UnicodeEncodeError as error:
            raise _surrogate_error(field, error) from None
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)  # the caller may modify its buffer before the batch is encoded
    raise TypeError(f"{field} must be str or bytes, got {type(content).__name__}; convert it with str()")


def encode_value(value: object) -> tuple[bytes, str | None]:
    """Return a value's bytes, and its content type if it is JSON. Raises TypeError or ValueError."""
    if isinstance(value, Text):
        return encode_text(value, "value"), None
    if not is_structured(value) and not isinstance(value, list):
        raise TypeError(
            "value must be bytes, str, a dict, a list, a dataclass, a msgspec Struct or a pydantic model, got "
            f"{type(value).__name__}; put it in a dict, or encode it first"
        )
    return encode_json(value), JSON


def encode_json(value: object) -> bytes:
    """Encode any value that has an exact JSON form. Raises TypeError or ValueError."""
    try:
        if "pydantic.dataclasses" in sys.modules:
            value = _with_pydantic_dataclasses(value)
        data = msgspec.json.encode(value, enc_hook=_to_json)
    except UnicodeEncodeError as error:
        raise _surrogate_error("value", error) from None
    except RecursionError:
        raise ValueError("value cannot be sent as JSON: it contains itself or is nested too deeply") from None
    if (
        b"null" in data and value is not None
    ):  # NaN and infinity are written as null, which would silently lose the number
        _check_exact(msgspec.to_builtins(value, enc_hook=_without_models), data)
    return data


def is_structured(value: object) -> bool:
    """Return whether a value is sent as a JSON object."""
    if isinstance(value, type):
        return False
    return isinstance(value, Mapping | msgspec.Struct) or is_dataclass(value) or _is_model(value)


def decode_json(data: bytes, into: Any = Any) -> Any:
    """Parse JSON and validate it as the type `into`. Raises ValueError, or TypeError as `check_decodable`."""
    decode = decoder_for(into)
    try:
        return decode(data)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        if problem := syntax_error(data):
            raise ValueError(f"the message is not valid JSON: {problem}") from error
        raise ValueError(f"the message's JSON does not match {type_name(into)}: {error}") from error


def check_decodable(into: Any) -> None:
    """Raise TypeError, with advice, if `decode_json` could never return a value of the type `into`."""
    decoder_for(into)


def _is_model(value: object) -> bool:
    return hasattr(type(value), "model_dump_json")


def _to_json(value: Any) -> Any:
    if _is_model(value):
        data = value.model_dump_json(by_alias=True).encode()
        _check_exact(value.model_dump(), data)
        return msgspec.Raw(data)
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(
        f"value cannot be sent as JSON: it contains a value of type {type(value).__name__}; convert that first"
    )


def _without_models(value: Any) -> Any:
    """Leave out the models, which `_to_json` has checked."""
    return dict(value) if isinstance(value, Mapping) and not _is_model(value) else None


def _with_pydantic_dataclasses(value: Any) -> Any:
    """Let pydantic write its dataclasses, as it will read them. msgspec would ignore aliases and serializers."""
    if type(value) in (list, tuple):
        return [_with_pydantic_dataclasses(item) for item in value]
    if type(value) is dict:
        return {key: _with_pydantic_dataclasses(item) for key, item in value.items()}
    if "__pydantic_serializer__" not in vars(type(value)) or not is_dataclass(value):
        return value
    serializer = vars(type(value))["__pydantic_serializer__"]
    data = serializer.to_json(value, by_alias=True)
    _check_exact(serializer.to_python(value), data)
    return msgspec.Raw(data)


def syntax_error(data: bytes) -> str | None:
    """Return why `data` is not JSON, or None if it is."""
    try:
        msgspec.json.decode(data)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        return str(error)
    return None


def _check_exact(plain: Any, data: bytes) -> None:
    """Raise ValueError if the JSON `data` has a placeholder for a part of the value `plain`."""
    pending = [plain]
    while pending:
        item = pending.pop()
        if type(item) in _EXACT_TYPES:
            continue
        if isinstance(item, dict):
            pending += item
            pending += item.values()
        elif isinstance(item, list | tuple | set | frozenset | deque):
            pending += item
        elif isinstance(item, float) and not math.isfinite(item):
            raise ValueError(f"value contains {item}, which JSON cannot represent; use None or a string")
        elif hasattr(item, "get_secret_value") and _is_masked(item, data):
            raise ValueError(
                f"value contains a {type(item).__name__}, which would be sent masked; to send the secret, give "
                "its field a field_serializer that returns get_secret_value()"
            )
        elif isinstance(item, Iterator) and (b"null" in data or _MASK.encode() in data):
            raise ValueError("value contains an iterator, which may have lost a secret or a number; use a list")


_EXACT_TYPES = frozenset((str, int, bool, type(None)))


def _is_masked(secret: Any, data: bytes) -> bool:
    """Return whether `data` has the text that stands for a secret. A subclass can choose its own."""
    if secret.get_secret_value() in ("", b""):
        return False
    return any(msgspec.json.encode(text) in data for text in (_MASK, str(secret)))


def _surrogate_error(field: str, error: UnicodeEncodeError) -> ValueError:
    character = error.object[error.start]
    return ValueError(f"{field} contains the lone surrogate {character!r}, which is not valid UTF-8; pass bytes")
