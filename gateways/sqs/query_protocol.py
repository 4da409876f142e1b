"""Requests in AWS's Query protocol, which SNS and older SQS clients use.

A request is a form whose names are paths, such as `MessageAttribute.1.Value.DataType`. The type of the handler's
parameters says where the lists and maps are. SQS names their items in the singular, and SNS adds
`.member` or `.entry`.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import inspect

from gateways.common.http.messages import HttpRequest
from gateways.sqs.errors import SNS, SQS, AwsError, invalid_parameter
from gateways.sqs.params import validation_error

VERSIONS = {"2012-11-05": SQS, "2010-03-31": SNS}
PARAMETERS_MAX = 2_000
DEPTH_MAX = 10
"""Maximum parts of a parameter's name."""
MAPS = frozenset(("Attributes", "MessageAttributes", "Tags"))
"""The fields of a result whose dict is a map. Any other dict is a structure."""

Form = dict[str, Any]
"""A tree of name parts, with text at the leaves."""


def parse_form(http: HttpRequest) -> Form:
    """Read the parameters in the URL and the body. Raises AwsError."""
    path, _, query = http.target.partition(b"?")
    pairs = (query + b"&" + http.body).split(b"&", PARAMETERS_MAX + 1)
    if len(pairs) > PARAMETERS_MAX + 1:
        raise _malformed(f"it has more than {PARAMETERS_MAX} parameters")
    form: Form = {}
    for pair in filter(None, pairs):
        name, _, value = pair.partition(b"=")
        _insert(form, _unquote(name), _unquote(value))
    if path.strip(b"/"):
        form.setdefault("QueueUrl", path.decode(errors="replace"))
    return form


def decode(form: Form, service: str, action: str, shape: inspect.StructType) -> Any:
    """Build an action's parameters. Raises AwsError."""
    try:
        return msgspec.convert(_Reader(service, action).read(form, shape, action), shape.cls, strict=False)
    except msgspec.ValidationError as error:
        raise validation_error(service, error) from None


def item_name(field: str, action: str) -> str:
    """Return SQS's name for the items of a list or map, in requests and responses."""
    irregular = {
        "Actions": "ActionName",
        "Entries": f"{action}RequestEntry",
        "Failed": "BatchResultErrorEntry",
        "Results": f"{action}ResultEntry",
        "Successful": f"{action}ResultEntry",
    }
    return irregular.get(field) or field[0].upper() + field[1:].removesuffix("s")


def entry_names(service: str, field: str) -> tuple[str, str]:
    """Return the names of the key and the value in a map's entries."""
    if service == SQS:
        return ("Key", "Value") if field.lower() == "tags" else ("Name", "Value")
    return ("Name", "Value") if field == "MessageAttributes" else ("key", "value")


class _Reader:
    """Turns a form into the structure that the JSON protocol would have sent. Scalars stay text."""

    def __init__(self, service: str, action: str) -> None:
        self._service = service
        self._action = action

    def read(self, node: Form | str, shape: inspect.Type, name: str) -> Any:
        shape = _required(shape)
        if isinstance(shape, inspect.ListType):
            return [self.read(item, shape.item_type, name) for item in self._items(node, name)]
        if isinstance(shape, inspect.DictType):
            return dict(self._entry(item, shape.value_type, name) for item in self._items(node, name))
        if isinstance(shape, inspect.StructType) and isinstance(node, dict):
            return self._structure(node, shape)
        return node

    def _structure(self, node: Form, shape: inspect.StructType) -> dict[str, Any]:
        fields = {}
        for field in shape.fields:
            name = field.encode_name
            child = node.get(name)
            if self._service == SQS and isinstance(_required(field.type), inspect.ListType | inspect.DictType):
                child = node.get(item_name(name, self._action), child)
            if child is not None:
                fields[name] = self.read(child, field.type, name)
        return fields

    def _items(self, node: Form | str, name: str) -> list[Any]:
        if isinstance(node, dict):
            node = node.get("member") or node.get("entry") or node
        if isinstance(node, str):
            return [node] if node else []
        if not any(index.isdigit() for index in node):
            return [node]  # a single item needs no index
        if not all(index.isascii() and index.isdigit() and len(index) < 10 for index in node):
            raise invalid_parameter(self._service, f"The items of {name} must be numbered 1, 2 and so on.")
        return [node[index] for index in sorted(node, key=int)]

    def _entry(self, item: Form | str, shape: inspect.Type, name: str) -> tuple[str, Any]:
        key, value = entry_names(self._service, name)
        if isinstance(item, str) or not isinstance(item.get(key), str) or value not in item:
            raise invalid_parameter(self._service, f"Each entry of {name} must have a {key} and a {value}.")
        return item[key], self.read(item[value], shape, name)


def _required(shape: inspect.Type) -> inspect.Type:
    """Return T for `T | None`, without annotations."""
    if isinstance(shape, inspect.UnionType):
        shape = next(each for each in shape.types if not isinstance(each, inspect.NoneType))
    return shape.type if isinstance(shape, inspect.Metadata) else shape


def _insert(form: Form, name: str, value: str) -> None:
    *parents, leaf = name.split(".", DEPTH_MAX)
    node: Any = form
    for part in parents:
        node = node.setdefault(part, {})
        if isinstance(node, str):
            break
    if isinstance(node, str) or node.setdefault(leaf, value) != value:
        raise _malformed(f"the parameter {name[:200]} conflicts with an earlier one")


def _unquote(text: bytes) -> str:
    """Decode `%41` as the escape `\\x41`. With urllib, a large message would block the event loop."""
    text = text.replace(b"+", b" ")
    try:
        if b"%" in text:
            text = text.replace(b"\\", b"\\\\").replace(b"%", b"\\x").decode("unicode_escape").encode("latin-1")
        return text.decode()
    except UnicodeDecodeError:
        raise _malformed("a parameter is not percent-encoded UTF-8") from None


def _malformed(cause: str) -> AwsError:
    return AwsError("MalformedQueryString", f"The request is malformed: {cause}.")
